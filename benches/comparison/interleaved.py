"""Starts the contenders of `compare`, and measures them in alternating rounds, so that a change in the machine's speed affects all."""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import servers
from embedded_keeper import LARGER_BATCHES, EmbeddedKeeper

Report = dict[str, Any]
# The value of each measure in one round.
Values = dict[str, float]
# By measure and contender, the value of every round.
Rounds = dict[str, dict[str, list[float]]]
# A server or an ensemble. The module `servers` has no annotations.
Service = Any

CONTENDERS = "Falconer", "Other build", "ZooKeeper", "Keeper", "Keeper, larger batches", "etcd", "log-only"
THIS, OTHER, ZOOKEEPER, KEEPER, BATCHING_KEEPER, ETCD, LOG_ONLY = CONTENDERS
BUILDS = (THIS, OTHER)
# Both are measured, and a page shows the better one of each row as KEEPER.
KEEPERS = (KEEPER, BATCHING_KEEPER)
CPUS = tuple(sorted(os.sched_getaffinity(0)))
# A measure of every round. It is a share of the time of all CPUs.
STOLEN = "Time that the hypervisor took, %"
# Replace rounds that the hypervisor has throttled.
SPARE_ROUNDS = 2
PF_KTHREAD = 0x200000
CERTIFICATES = servers.REPO / "tests/tls"
PEER_TLS_SETTINGS = f"""sslQuorum=true
ssl.quorum.keyStore.location={CERTIFICATES}/server.pem
ssl.quorum.trustStore.location={CERTIFICATES}/ca.pem
"""


@dataclasses.dataclass(frozen=True)
class Load:
    """A workload of falconer-loadgen and its shape. `rate` and `consumers` are for the feed. etcd ignores `flags`."""

    workload: str
    connections: int = 50
    outstanding: int = 20
    size: int = 100
    keys: int = 0
    rate: int = 0
    consumers: int = 0
    flags: Sequence[object] = ()

    def arguments(self) -> list[object]:
        words: list[object] = [self.workload, "-c", self.connections, "-o", self.outstanding, "-s", self.size, *self.flags]
        words += ["-k", self.keys] if self.keys else []
        words += ["--rate", self.rate, "--arrivals", "constant"] if self.rate else []
        return words + (["--consumers", self.consumers] if self.consumers else [])


def cpu_us(report: Report) -> float:
    return float(report["server_cpu_us_per_op"])


# The CPU time of each kernel thread that was ever seen, by its id and start time. Idle workers exit, and the sum must not fall then.
KERNEL_THREADS_NS: dict[tuple[str, str], int] = {}


def kernel_time_us() -> float:
    """Returns the CPU time of the kernel's own threads. They complete asynchronous writes, and no process is charged for that."""
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            fields = (process / "stat").read_text().rpartition(")")[2].split()
            flags, started = int(fields[6]), fields[19]
            if flags & PF_KTHREAD:
                KERNEL_THREADS_NS[process.name, started] = int((process / "schedstat").read_text().split()[0])

    return sum(KERNEL_THREADS_NS.values()) / 1000


def process_time_us(pid: int) -> float:
    # The id that clock_getcpuclockid(3) returns, which also counts threads that have exited.
    return time.clock_gettime_ns(~pid << 3 | 2) / 1000


def run_time_us(service: Service) -> float:
    """Returns the CPU time that the service's processes have used."""
    return sum(map(process_time_us, service.pids))


class StealMeter:
    """Measures the time since its creation in which a CPU had work, but the hypervisor did not run it."""

    def __init__(self) -> None:
        self.began, self.stolen_before_s = time.monotonic(), self.stolen_s()

    @staticmethod
    def stolen_s() -> float:
        return int(pathlib.Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")

    def percent(self) -> float:
        return 100 * (self.stolen_s() - self.stolen_before_s) / (time.monotonic() - self.began) / (os.cpu_count() or 1)


def written_bytes(service: Service) -> int:
    return sum(int(pathlib.Path(f"/proc/{pid}/io").read_text().split("write_bytes:")[1].split()[0]) for pid in service.pids)


def settle(service: Service, limit_s: float = 30) -> None:
    """Waits for the end of background work, such as preallocating the log or writing a snapshot."""
    for _ in range(int(limit_s * 4)):
        before_us, before_bytes = run_time_us(service), written_bytes(service)
        time.sleep(0.25)
        # Zero-filling takes hardly any CPU time.
        if run_time_us(service) - before_us < 5000 * len(service.pids) and written_bytes(service) - before_bytes < 1 << 18:
            return


@contextlib.contextmanager
def on_cpus(cpus: Sequence[int]) -> Iterator[None]:
    """Processes that start in this block inherit these CPUs."""
    os.sched_setaffinity(0, cpus)
    try:
        yield
    finally:
        os.sched_setaffinity(0, CPUS)


def other_cpus(cpus: Sequence[int]) -> Sequence[int]:
    return [cpu for cpu in CPUS if cpu not in cpus] or CPUS


class LogOnly(servers.Canned):
    def __init__(self, directory: pathlib.Path, binary: pathlib.Path, role: Sequence[object] = (), size: int = 100) -> None:
        super().__init__(directory, size)
        self.name = LOG_ONLY
        self.binary = binary
        self.role = role

    def command(self) -> list[str]:
        return [str(word) for word in (self.binary, "--port", self.port, "--dir", self.directory, "--size", self.size, *self.role)]


def log_only_ensemble(directory: pathlib.Path, binary: pathlib.Path, count: int) -> Service:
    peer_port = servers.free_port()

    def make(number: int, _: str) -> LogOnly:
        role = ["--lead", peer_port, "--followers", count - 1] if number == 1 else ["--follow", peer_port]
        return LogOnly(directory / str(number), binary, role)

    return servers.Ensemble(LOG_ONLY, count, make)


class Etcd(servers.Server):
    """Member `number`, counted from 1, of the cluster with these peer ports."""

    def __init__(self, directory: pathlib.Path, binary: pathlib.Path, number: int, peer_ports: Sequence[int]) -> None:
        super().__init__(ETCD, directory)
        self.binary, self.number, self.peers = binary, number, [f"http://127.0.0.1:{port}" for port in peer_ports]

    def command(self) -> list[str]:
        client, peer = f"http://{self.address}", self.peers[self.number - 1]
        cluster = ",".join(f"m{number}={url}" for number, url in enumerate(self.peers, 1))
        # Large values would exceed the default quota of 2 GiB, because etcd keeps every revision.
        return [str(self.binary), f"--name=m{self.number}", "--data-dir=etcd",
                f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
                f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster={cluster}",
                f"--quota-backend-bytes={8 << 30}", "--logger=zap", "--log-level=error"]

    def get(self, path: str) -> str:
        """Returns the body of an HTTP response, or nothing if the request fails."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError), direct.open(f"http://{self.address}{path}", timeout=2) as response:
            return str(response.read().decode())
        return ""

    def answers(self, path: str = "/") -> bool:
        return '"true"' in self.get("/health")


class Bench(contextlib.ExitStack):
    """Starts the contenders and applies loads to them. `close` stops the ZooKeeper that it keeps warm."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path) -> None:
        super().__init__()
        self.options, self.directory = options, directory
        self.warm: dict[tuple[int, Sequence[int]], Service] = {}

    def toml_file(self, name: str, text: str) -> str:
        path = self.directory / f"{name}.toml"
        path.write_text(text)
        return str(path)

    def make(self, name: str, count: int = 1, arguments: Sequence[object] = (), tls: bool = False, size: int = 100) -> Service:
        """Returns a contender that has not started yet.

        `arguments` are for `falconer serve`, `tls` is for peer links, and `size` is that of the values that log-only returns.
        """
        directory = pathlib.Path(tempfile.mkdtemp(dir=self.directory)) / "server"
        program, more = self.options.programs[name], [str(word) for word in arguments]
        if name == LOG_ONLY:
            return log_only_ensemble(directory, program, count) if count > 1 else LogOnly(directory, program, size=size)
        if name in KEEPERS:
            assert count == 1, "the embedded Keeper cannot form an ensemble"
            return EmbeddedKeeper(name, directory, program, LARGER_BATCHES if name == BATCHING_KEEPER else {})
        if name == ETCD:
            ports = [servers.free_port() for _ in range(count)]
            return servers.Ensemble(ETCD, count, lambda number, _: Etcd(directory / str(number), program, number, ports))
        if count == 1:
            return servers.ZooKeeper(directory, program, "2g") if name == ZOOKEEPER else servers.Falconer(directory, program, more)
        if name == ZOOKEEPER:
            ensemble = servers.zookeepers(directory, program, "2g", count)
        else:
            ensemble = servers.falconers(directory, program, more, count)
        if tls:
            for server in ensemble.servers:
                server.settings += PEER_TLS_SETTINGS
        return ensemble

    @contextlib.contextmanager
    def running(self, service: Service, cpus: Sequence[int] = CPUS) -> Iterator[Service]:
        try:
            with on_cpus(cpus):
                service.start()
            settle(service)
            yield service
        finally:
            service.stop()
            for server in getattr(service, "servers", [service]):
                shutil.rmtree(server.directory, ignore_errors=True)

    def loadgen(self, service: Service, *arguments: object) -> Report:
        report: Report = servers.load(self.options.loadgen, service, *arguments)
        return report

    def etcd_command(self, service: Service, load: Load, warmup: float, seconds: float) -> list[object]:
        parameters = dataclasses.asdict(load) | {"server": service.address, "pids": ",".join(map(str, service.pids))}
        words = [f"{name}={value}" for name, value in (parameters | {"warmup": warmup, "seconds": seconds}).items()]
        return [self.options.etcd_load, load.workload, *words]

    def apply(self, service: Service, load: Load, extra_warmup: float = 0) -> Report:
        warmup, seconds = self.options.warmup + extra_warmup, self.options.seconds
        if service.name == ETCD:
            command = [str(word) for word in self.etcd_command(service, load, warmup, seconds)]
            done = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=900)
            report: Report = json.loads(done.stdout)
            return report
        # log-only stores no nodes.
        more = ["--skip-final-check"] * (service.name == LOG_ONLY)
        # --ops takes the place of the duration.
        duration = [] if "--ops" in load.arguments() else ["-d", seconds]
        return self.loadgen(service, *load.arguments(), "-w", warmup, *duration, "--keep", *more)

    def run(self, name: str, load: Load, arguments: Sequence[object] = (), count: int = 1, cpus: Sequence[int] = CPUS) -> Report:
        """Applies a load to a new server. ZooKeeper instead keeps its JVM, which is warmed up with each load that is new to it."""
        if name != ZOOKEEPER:
            with self.running(self.make(name, count, arguments), cpus) as service, on_cpus(other_cpus(cpus)):
                return self.apply(service, load)
        if (count, cpus) not in self.warm:
            self.close()
            self.callback(self.warm.clear)
            self.warm[count, cpus] = self.enter_context(self.running(self.make(name, count), cpus)), []
        service, loads = self.warm[count, cpus]
        warmup = 0 if load in loads else self.options.jvm_warmup / (2 if loads else 1)
        loads.append(load)
        with on_cpus(other_cpus(cpus)):
            report = self.apply(service, load, warmup)
        # Its compiler and collector would compete with the next contender.
        settle(service)
        return report

    def present(self, names: Sequence[str]) -> list[str]:
        return [name for name in names if name in self.options.programs]

    def in_turn(self, names: Sequence[str], measure: Callable[[str], Values], rounds: int | None = None) -> Rounds:
        """Measures each contender once per round, and in spare rounds while too many of its rounds were throttled."""
        rounds = rounds or self.options.rounds
        results: Rounds = {}
        for number in range(rounds + SPARE_ROUNDS):
            for name in self.present(names)[:: -1 if number % 2 else 1]:
                wanted = rounds if name in BUILDS else min(rounds, self.options.rival_rounds)
                stolen = results.get(STOLEN, {}).get(name, [])
                if sum(percent <= self.options.steal_max for percent in stolen) >= wanted or number >= wanted + SPARE_ROUNDS:
                    continue

                meter = StealMeter()
                for title, value in (measure(name) | {STOLEN: meter.percent()}).items():
                    results.setdefault(title, {}).setdefault(name, []).append(value)
        return results
