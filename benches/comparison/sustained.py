"""Measures servers in their steady state: warmed up, for at least a minute, and over whole snapshot cycles."""

import dataclasses
import json
import re
import signal
import subprocess
import time

import servers
from interleaved import ZOOKEEPER, Bench, Load, Report, Service, kernel_time_us, run_time_us

SECONDS_MAX = 900
WARMUP_STEP_S = 15
# A JVM is warm once two steps in a row lower its CPU time per request by less than this.
WARMUP_GAIN = 0.03
# Time for a generator to create its nodes and open its sessions.
SETUP_S = 5
# Time for a snapshot to finish once its file has appeared.
SNAPSHOT_S = 2
# The generator's wait for a core would count as the servers' latency. Without root, `nice` only warns.
OPEN_LOOP_NICENESS = -15


@dataclasses.dataclass(frozen=True)
class Usage:
    requests_per_s: float
    # Of all servers and of the kernel's threads.
    cpu_us_per_request: float


class RunningLoad:
    """A load generator that runs until the end of its `with` block, and then provides its `report`."""

    report: Report

    def __init__(self, bench: Bench, service: Service, load: Load, *flags: object, niceness: int = 0) -> None:
        self.service = service
        self.members = getattr(service, "servers", [service])

        # The generator deletes what is below its root, so the root must be a new one.
        root = f"/load-{int(time.time())}"
        words = ["nice", "-n", niceness, bench.options.loadgen, *load.arguments(), "--server", service.address]
        words += ["--root", root, "-d", SECONDS_MAX, "--keep", "--json", *flags]
        self.generator = subprocess.Popen([str(word) for word in words], stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> "RunningLoad":
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self.generator.send_signal(signal.SIGKILL if error_type else signal.SIGINT)
        output = self.generator.communicate()[0]
        if error_type:
            return

        self.report = json.loads(output)
        if self.report["misses"]:
            raise servers.BadRun(f"incorrect responses: {self.report['misses']}")

    def newest_snapshot(self) -> int:
        """Returns the zxid of the first server's newest snapshot."""
        return max((int(file.suffix[1:], 16) for file in self.members[0].directory.rglob("snapshot.*")), default=0)

    def until_snapshot(self, least_s: float) -> None:
        time.sleep(least_s)

        before = self.newest_snapshot()
        while self.newest_snapshot() <= before:
            if self.generator.poll() is not None:
                raise RuntimeError("the load has ended before a snapshot")
            time.sleep(0.2)

    def counters(self) -> tuple[float, float, float]:
        texts = (servers.four_letters(server.port, "srvr") for server in self.members)
        requests = sum(int(re.findall(r"Received: (\d+)", text)[0]) for text in texts)
        return time.monotonic(), requests, run_time_us(self.service) + kernel_time_us()

    def measure(self, least_s: float) -> Usage:
        """Ends at a snapshot. After `warm_up` or another measurement, it therefore covers whole cycles."""
        before = self.counters()
        self.until_snapshot(least_s)

        seconds, requests, cpu_us = (end - start for start, end in zip(before, self.counters(), strict=True))
        return Usage(requests / seconds, cpu_us / requests)

    def warm_up(self) -> None:
        """Ends at a snapshot, when a JVM has stopped getting faster."""
        self.until_snapshot(WARMUP_STEP_S)
        if self.service.name != ZOOKEEPER.lower():
            return

        costs: list[float] = []
        while len(costs) < 3 or min(costs[-2:]) < min(costs[:-2]) * (1 - WARMUP_GAIN):
            costs.append(self.measure(WARMUP_STEP_S).cpu_us_per_request)


def steady_usage(bench: Bench, service: Service, load: Load) -> Usage:
    with RunningLoad(bench, service, load) as running:
        running.warm_up()
        return running.measure(bench.options.sustained_seconds)


def steady_report(bench: Bench, service: Service, load: Load) -> Report:
    """Returns the generator's report. The service must be warm, and its previous load must have ended at a snapshot."""
    start = int(time.time()) + SETUP_S
    with RunningLoad(bench, service, load, "--start-at", start, niceness=OPEN_LOOP_NICENESS) as running:
        running.until_snapshot(start - time.time() + bench.options.sustained_seconds)
        time.sleep(SNAPSHOT_S)
    return running.report
