"""Measures servers in their steady state: warmed up, for at least a minute, and over whole snapshot cycles."""

import contextlib
import dataclasses
import json
import math
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence

import servers
from interleaved import (CPUS, ETCD, KEEPERS, LOG_ONLY, THIS, ZOOKEEPER, Bench, Load, Report, Rounds, Service, Values, kernel_time_us,
                         on_cpus, other_cpus, process_time_us, run_time_us, settle)

# Longer than any row, because a rival's generator is paused during the other contenders' rounds.
LOAD_S = 7200
WAIT_S_MAX = 900
# A JVM is warm once two steps in a row lower its CPU time per request by less than this.
WARMUP_GAIN = 0.03
# Time for a generator to create its nodes and open its sessions.
SETUP_S = 5
# Time for a snapshot to finish once its file has appeared.
SNAPSHOT_S = 2
# The generator's wait for a core would count as the servers' latency. Without root, `nice` only warns.
OPEN_LOOP_NICENESS = -15
# The name of a snapshot file of Falconer or ZooKeeper, of Keeper, or of etcd.
SNAPSHOT_NAME = re.compile(r"snapshot\.[0-9a-f]+|snapshot_\d+\w*\.bin(\.zstd)?|.*\.snap")
POLL_S = 0.2
READ_ONLY = ("read", "ycsb-c")
# Creates fill gigabytes within a few minutes.
HEAP = "8g"
# ZooKeeper stops reading at this many requests in flight, and more only slow it down.
RIVAL_REQUESTS_MAX = 1000


@dataclasses.dataclass(frozen=True)
class Usage:
    requests_per_s: float
    # CPU-seconds per second, of all servers and of the kernel's threads.
    cores: float
    generator_cores: float
    # The number of CPUs on which the servers may run.
    cpus: int
    # The snapshot files that have appeared on the first server.
    snapshots: int

    @property
    def cpu_us_per_request(self) -> float:
        return self.cores * 1e6 / self.requests_per_s if self.requests_per_s else math.inf


def received_requests(server: Service) -> int | None:
    """Returns None if the server did not respond in time."""
    if server.name == LOG_ONLY:
        return 0
    if server.name in KEEPERS:
        return int(server.received_requests())
    if server.name == ETCD:
        counts = re.findall(r'^grpc_server_started_total\{grpc_method="(?:Put|Range)".* (\S+)$', server.get("/metrics"), re.MULTILINE)
    else:
        counts = re.findall(r"Received: (\d+)", servers.four_letters(server.port, "srvr"))
    return round(sum(map(float, counts))) if counts else None


class RunningLoad:
    """A load generator that runs until the end of its `with` block. Except for etcd, it then provides its `report`."""

    report: Report

    def __init__(self, bench: Bench, service: Service, load: Load, *flags: object, niceness: int = 0) -> None:
        self.options, self.service, self.load = bench.options, service, load
        self.members = getattr(service, "servers", [service])
        self.earlier_requests = self.requests()
        self.seen_snapshots: set[str] = set()

        if service.name == ETCD:
            words = bench.etcd_command(service, load, 0, LOAD_S)
        else:
            # The generator deletes what is below its root, so the root must be a new one.
            words = [bench.options.loadgen, *load.arguments(), "--server", service.address, "--root", f"/load-{int(time.time())}"]
            words += ["-w", 2 if "--start-at" in flags else 0, "-d", LOAD_S, "--keep", "--json", *flags]
        self.generator = subprocess.Popen([str(word) for word in ("nice", "-n", niceness, *words)], stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> RunningLoad:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        has_report = not error_type and self.service.name != ETCD
        self.generator.send_signal(signal.SIGCONT)
        self.generator.send_signal(signal.SIGINT if has_report else signal.SIGKILL)
        output = self.generator.communicate()[0]
        if not has_report:
            return
        if not output:
            raise servers.BadRun("the generator has failed")

        self.report = json.loads(output)
        if self.report["misses"]:
            raise servers.BadRun(f"incorrect responses: {self.report['misses']}")

    def wait_until(self, what: str, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        while self.generator.poll() is None and time.monotonic() < deadline:
            if is_done():
                return
            time.sleep(POLL_S)
        raise RuntimeError(f"the load on {self.service.name} has ended before {what}")

    def count_snapshots(self) -> int:
        """Returns the number of the first server's snapshots that any call has seen. Servers delete old ones, so call it often."""
        self.seen_snapshots |= {file.name for file in self.members[0].directory.rglob("*snap*") if SNAPSHOT_NAME.fullmatch(file.name)}
        return len(self.seen_snapshots)

    def until_snapshot(self, least_s: float) -> None:
        """A load without writes has no snapshots to wait for, and neither has log-only."""
        end = time.monotonic() + least_s
        while (left_s := end - time.monotonic()) > 0:
            time.sleep(min(left_s, POLL_S))
            self.count_snapshots()

        before = self.count_snapshots()
        has_none = self.load.workload in READ_ONLY or self.service.name == LOG_ONLY
        # Each cycle multiplies the tree, so a few of them would fill the memory.
        is_growing = self.load.workload == "create" and self.service.name == THIS.lower()
        self.wait_until("a snapshot", lambda: has_none or is_growing or self.count_snapshots() > before)

    def requests(self) -> int:
        for _ in range(10):
            counts = [received_requests(server) for server in self.members]
            if None not in counts:
                return sum(count or 0 for count in counts)
        raise RuntimeError(f"{self.service.name} does not report its requests")

    def until_started(self) -> None:
        """The generator first creates its nodes and opens its sessions."""
        self.wait_until("it has started", lambda: self.requests() - self.earlier_requests > 1.1 * self.load.keys + 1000)

    def counters(self) -> tuple[float, float, float, float]:
        return self.requests(), time.monotonic(), run_time_us(self.service) + kernel_time_us(), process_time_us(self.generator.pid)

    def usage_during(self, wait: Callable[[float], None], seconds: float) -> Usage:
        earlier_snapshots, before = self.count_snapshots(), self.counters()
        wait(seconds)

        requests, took_s, cpu_us, generator_us = (end - start for start, end in zip(before, self.counters(), strict=True))
        cpus = len(os.sched_getaffinity(self.service.pids[0]))
        snapshots = self.count_snapshots() - earlier_snapshots
        return Usage(requests / took_s, cpu_us / took_s / 1e6, generator_us / took_s / 1e6, cpus, snapshots)

    def measure(self) -> Usage:
        """Lasts from a snapshot to a later one."""
        self.until_snapshot(self.options.sustained_seconds / 60)
        return self.usage_during(self.until_snapshot, self.options.sustained_seconds)

    def warm_up(self) -> None:
        """Ends when a JVM has stopped getting faster."""
        self.until_started()
        if self.service.name != ZOOKEEPER.lower():
            time.sleep(self.options.sustained_seconds / 30)
            return

        costs: list[float] = []
        while len(costs) < 3 or min(costs[-2:]) < min(costs[:-2]) * (1 - WARMUP_GAIN):
            costs.append(self.usage_during(time.sleep, self.options.sustained_seconds / 4).cpu_us_per_request)

    def pause(self) -> None:
        self.generator.send_signal(signal.SIGSTOP)

        # A snapshot, a collection or the writing of cached files would compete with the next contender.
        settle(self.service, limit_s=120)
        os.sync()

    def resume(self) -> None:
        self.generator.send_signal(signal.SIGCONT)


def steady_usage(bench: Bench, service: Service, load: Load) -> Usage:
    with RunningLoad(bench, service, load, "--skip-final-check") as running:
        running.warm_up()
        return running.measure()


def steady_report(bench: Bench, service: Service, load: Load) -> Report:
    """Returns the generator's report. The service must be warm, and its previous load must have ended at a snapshot."""
    start = int(time.time()) + SETUP_S
    with RunningLoad(bench, service, load, "--start-at", start, niceness=OPEN_LOOP_NICENESS) as running:
        running.until_snapshot(start - time.time() + bench.options.sustained_seconds)
        time.sleep(SNAPSHOT_S)
    return running.report


def log_only_usage(bench: Bench, service: Service, load: Load) -> Usage:
    """log-only counts no requests, so the rate is from the generator's report."""
    start = int(time.time()) + SETUP_S + load.keys // 100_000
    with RunningLoad(bench, service, load, "--start-at", start, "--skip-final-check") as running:
        time.sleep(start - time.time())
        usage = running.measure()
    return dataclasses.replace(usage, requests_per_s=running.report["ops_per_s"])


@contextlib.contextmanager
def paused_rival(bench: Bench, name: str, load: Load, count: int) -> Iterator[RunningLoad]:
    """Provides the paused load of a warm rival."""
    service = bench.make(name, count)
    if name == ZOOKEEPER:
        for server in getattr(service, "servers", [service]):
            server.heap = HEAP
            # The sessions must outlive the pauses.
            server.settings += f"maxSessionTimeout={LOAD_S * 1000}\n"

    patience = ["--session-timeout-ms", LOAD_S * 1000, "--reply-timeout-ms", LOAD_S * 1000]
    load = dataclasses.replace(load, outstanding=min(load.outstanding, RIVAL_REQUESTS_MAX // load.connections))
    with bench.running(service), RunningLoad(bench, service, load, *patience, "--skip-final-check") as running:
        running.warm_up()
        running.pause()
        yield running


def saturate(bench: Bench, names: Sequence[str], load: Load, count: int, cpus: Sequence[int], values: Callable[[Usage], Values]) -> Rounds:
    """Measures `count` servers, which start anew on `cpus` for each round.

    ZooKeeper and etcd instead keep their processes and their generator, and may use all CPUs, which makes them faster. Keeper may use
    all CPUs too, but starts anew, because it needs no long warm-up.
    """
    def measure(name: str) -> Values:
        if name in rivals:
            rivals[name].resume()
            usage = rivals[name].measure()
            rivals[name].pause()
            return values(usage)

        allowed = CPUS if name in KEEPERS else cpus
        with bench.running(bench.make(name, count, size=load.size), allowed) as service, on_cpus(other_cpus(allowed)):
            return values((log_only_usage if name == LOG_ONLY else steady_usage)(bench, service, load))

    with contextlib.ExitStack() as stack:
        kept = [name for name in bench.present(names) if name in (ZOOKEEPER, ETCD)]
        rivals = {name: stack.enter_context(paused_rival(bench, name, load, count)) for name in kept}
        return bench.in_turn(names, measure)
