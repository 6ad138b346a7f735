"""Measures an ensemble in its steady state: warmed up, for at least a minute, and over whole snapshot cycles."""

import json
import signal
import subprocess
import time

import servers
from interleaved import ZOOKEEPER, Bench, Load, Report, Service, cpu_us, kernel_time_us

SECONDS_MAX = 900
WARMUP_STEP_S = 15
# A JVM is warm once two steps in a row lower its CPU time per request by less than this.
WARMUP_GAIN = 0.03


def newest_snapshot(service: Service) -> int:
    """Returns the zxid of the first server's newest snapshot."""
    directory = getattr(service, "servers", [service])[0].directory
    return max((int(file.suffix[1:], 16) for file in directory.rglob("snapshot.*")), default=0)


def await_next_snapshot(service: Service, generator: subprocess.Popen[str]) -> None:
    before = newest_snapshot(service)
    while newest_snapshot(service) <= before:
        if generator.poll() is not None:
            raise RuntimeError("the load has ended before a snapshot")
        time.sleep(0.2)


def until_snapshot(bench: Bench, service: Service, load: Load, seconds: float) -> Report:
    """Applies the load for `seconds`, and then until a snapshot starts. After another such call, that makes whole cycles."""
    words = [bench.options.loadgen, *load.arguments(), "--server", service.address]
    words += [word for pid in service.pids for word in ("--server-pid", pid)]
    words += ["-w", 0, "-d", SECONDS_MAX, "--keep", "--force", "--json"]

    before_us = kernel_time_us()
    with subprocess.Popen([str(word) for word in words], stdout=subprocess.PIPE, text=True) as generator:
        try:
            time.sleep(seconds)
            await_next_snapshot(service, generator)
        finally:
            generator.send_signal(signal.SIGINT)
        report: Report = json.loads(generator.communicate()[0])

    if report["misses"]:
        raise servers.BadRun(f"incorrect responses: {report['misses']}")
    return report | {"kernel_cpu_us_per_op": (kernel_time_us() - before_us) / report["ops"]}


def warm_up(bench: Bench, service: Service, load: Load) -> None:
    """Ends at a snapshot, when a JVM has stopped getting faster."""
    costs: list[float] = []
    while service.name == ZOOKEEPER.lower() and (len(costs) < 3 or min(costs[-2:]) < min(costs[:-2]) * (1 - WARMUP_GAIN)):
        costs.append(cpu_us(bench.loadgen(service, *load.arguments(), "-w", 0, "-d", WARMUP_STEP_S, "--keep")))

    until_snapshot(bench, service, load, WARMUP_STEP_S)


def measure_cycles(bench: Bench, service: Service, load: Load) -> Report:
    return until_snapshot(bench, service, load, bench.options.sustained_seconds)
