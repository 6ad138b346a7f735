"""Tables of targets from interleaved runs, for `write-targets` and `feed-targets`.

A row measures several contenders once per round, in alternating order. Its result is the median of the per-round ratios of two of them,
so that a change in the machine's speed affects both sides.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import servers

Report = dict[str, Any]
# A server or an ensemble. The module `servers` has no annotations.
Service = Any

THIS, RELEASE, LOG_ONLY, ZOOKEEPER, ETCD = "Falconer", "0.1.0", "log-only", "ZooKeeper", "etcd"
CPUS = sorted(os.sched_getaffinity(0))


@dataclasses.dataclass(frozen=True)
class Load:
    """A built-in workload of falconer-loadgen and its shape. `rate` and `consumers` are for the feed."""

    workload: str
    connections: int = 50
    outstanding: int = 20
    size: int = 100
    keys: int = 10_000
    rate: int = 0
    consumers: int = 0

    def arguments(self) -> list[object]:
        words: list[object] = [self.workload, "-c", self.connections, "-o", self.outstanding, "-s", self.size]
        words += ["-k", self.keys] if self.workload not in ("create", "idle") else []
        words += ["--rate", self.rate, "--arrivals", "constant"] if self.rate else []
        return words + (["--consumers", self.consumers] if self.consumers else [])


@dataclasses.dataclass
class Row:
    """The target bounds Falconer's value divided by that of `baseline`, or Falconer's value itself if there is no baseline."""

    title: str
    values: dict[str, list[float]]
    baseline: str | None
    bound: float
    at_least: bool = False

    def results(self) -> list[float]:
        if self.baseline is None:
            return self.values[THIS]
        pairs = zip(self.values.get(THIS, []), self.values.get(self.baseline, []), strict=False)
        return [ours / theirs for ours, theirs in pairs if theirs > 0]

    def verdict(self) -> tuple[str, str]:
        results = self.results()
        if not results:
            return "-", "not measured"
        median = statistics.median(results)
        met, *rounds = (result >= self.bound if self.at_least else result <= self.bound for result in (median, *results))
        shown = show(median) + (f" ({show(min(results))} to {show(max(results))})" if len(results) > 1 else "")
        return shown, ("met" if met else "missed") + ("" if len(set(rounds)) == 1 else " (the rounds disagree)")


def show(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def note(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def print_table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> None:
    for cells in (header, ["---"] * len(header), *lines):
        print(f"| {' | '.join(cells)} |")
    print()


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
    def __init__(self, directory: pathlib.Path, binary: pathlib.Path) -> None:
        super().__init__(directory, 100)
        self.name, self.binary = LOG_ONLY, binary

    def command(self) -> list[str]:
        return [str(self.binary), "--port", str(self.port), "--dir", str(self.directory)]


class Etcd(servers.Server):
    """Member `number`, counted from 1, of the cluster with these peer ports."""

    def __init__(self, directory: pathlib.Path, number: int, peer_ports: Sequence[int]) -> None:
        super().__init__(ETCD, directory)
        self.number, self.peers = number, [f"http://127.0.0.1:{port}" for port in peer_ports]

    def command(self) -> list[str]:
        client, peer = f"http://{self.address}", self.peers[self.number - 1]
        cluster = ",".join(f"m{number}={url}" for number, url in enumerate(self.peers, 1))
        # Large values would exceed the default quota of 2 GiB, because etcd keeps every revision.
        return ["etcd", f"--name=m{self.number}", "--data-dir=etcd", f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
                f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster={cluster}",
                f"--quota-backend-bytes={8 << 30}", "--logger=zap", "--log-level=error"]

    def answers(self, path: str = "/") -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with contextlib.suppress(OSError), direct.open(f"http://{self.address}/health", timeout=2) as response:
            return b'"true"' in response.read()
        return False


class Bench:
    """Starts the contenders and applies loads to them."""

    def __init__(self, options: argparse.Namespace, directory: pathlib.Path) -> None:
        self.options, self.directory = options, directory
        self.rivals: set[str] = options.rivals
        self.row = ""
        # The row, the contender and the threads of each run, except for ZooKeeper and etcd.
        self.threads: list[tuple[str, str, list[Report]]] = []

    def new_directory(self) -> pathlib.Path:
        return pathlib.Path(tempfile.mkdtemp(dir=self.directory)) / "server"

    def make(self, name: str, count: int = 1, arguments: Sequence[object] = ()) -> Service:
        """Returns a contender that has not started yet. Any unknown name stands for this build. `arguments` are for `falconer serve`."""
        options, directory, more = self.options, self.new_directory(), [str(word) for word in arguments]
        if name == LOG_ONLY:
            return LogOnly(directory, options.log_only)
        if name == ETCD:
            ports = [servers.free_port() for _ in range(count)]
            return servers.Ensemble(ETCD, count, lambda number, _: Etcd(directory / str(number), number, ports))
        if name == ZOOKEEPER:
            class_path = options.class_path or servers.fetch_class_path()
            return servers.zookeepers(directory, class_path, "2g") if count > 1 else servers.ZooKeeper(directory, class_path, "2g")
        binary = options.release if name == RELEASE else options.falconer
        return servers.falconers(directory, binary, more) if count > 1 else servers.Falconer(directory, binary, more)

    @contextlib.contextmanager
    def running(self, service: Service, cpus: Sequence[int] = CPUS) -> Iterator[Service]:
        try:
            with on_cpus(cpus):
                service.start()
            yield service
        finally:
            service.stop()
            for server in getattr(service, "servers", [service]):
                shutil.rmtree(server.directory, ignore_errors=True)

    def loadgen(self, service: Service, *arguments: object) -> Report:
        report: Report = servers.load(self.options.loadgen, service, *arguments)
        return report

    def apply(self, service: Service, load: Load, seconds: float | None = None) -> Report:
        warmup, seconds = self.options.warmup, seconds or self.options.seconds
        if service.name == ETCD:
            parameters = dataclasses.asdict(load) | {"server": service.address, "pids": ",".join(map(str, service.pids))}
            words = [f"{name}={value}" for name, value in (parameters | {"warmup": warmup, "seconds": seconds}).items()]
            done = subprocess.run([self.options.etcd_load, load.workload, *words], stdout=subprocess.PIPE, check=True, timeout=900)
            report: Report = json.loads(done.stdout)
            return report
        # Only ZooKeeper serves more than one run, and log-only stores no nodes.
        more = ["--keep"] * (service.name != "zookeeper") + ["--skip-final-check"] * (service.name == LOG_ONLY)
        return self.loadgen(service, *load.arguments(), "-w", warmup, "-d", seconds, *more)

    def is_wanted(self, name: str) -> bool:
        return name in self.rivals or name not in (RELEASE, LOG_ONLY, ZOOKEEPER, ETCD)

    def in_turn(self, names: Sequence[str], measure: Callable[[str], Report]) -> dict[str, list[Report]]:
        """Measures each contender once per round."""
        reports: dict[str, list[Report]] = {name: [] for name in names if self.is_wanted(name)}
        for number in range(self.options.rounds):
            for name in reversed(reports) if number % 2 else reports:
                note(f"  round {number + 1}: {name}")
                reports[name].append(measure(name))
        return reports

    def compare(self, load: Load, contenders: dict[str, Sequence[object]], count: int = 1,
                cpus: Sequence[int] = CPUS) -> dict[str, list[Report]]:
        """Applies a load to each contender, which maps to its arguments. Each run has a new server, but ZooKeeper keeps its warm JVM."""
        def apply(service: Service, seconds: float | None = None) -> Report:
            with on_cpus(other_cpus(cpus)):
                return self.apply(service, load, seconds)

        def measure(name: str) -> Report:
            if name == ZOOKEEPER:
                return apply(zookeeper)
            with self.running(self.make(name, count, contenders[name]), cpus) as service:
                return apply(service)

        with contextlib.ExitStack() as stack:
            if ZOOKEEPER in contenders and self.is_wanted(ZOOKEEPER):
                zookeeper = stack.enter_context(self.running(self.make(ZOOKEEPER, count), cpus))
                apply(zookeeper, self.options.jvm_warmup)
            reports = self.in_turn(list(contenders), measure)
        for name in (name for name in reports if name not in (ZOOKEEPER, ETCD)):
            self.threads += [(self.row, name, report["server_threads"]) for report in reports[name]]
        return reports


def values(reports: dict[str, list[Report]], value: Callable[[Report], float]) -> dict[str, list[float]]:
    return {name: [value(report) for report in rounds] for name, rounds in reports.items()}


def cpu_us(report: Report) -> float:
    return float(report["server_cpu_us_per_op"])


def ops_per_s(report: Report) -> float:
    return float(report["ops_per_s"])


def print_rows(rows: Sequence[Row]) -> None:
    """Contenders that appear in few rows are named in the target instead of having a column."""
    names = [name for name in (THIS, RELEASE, LOG_ONLY, ZOOKEEPER, ETCD) if any(name in row.values for row in rows)]
    lines = []
    for row in rows:
        medians = {name: show(statistics.median(rounds)) for name, rounds in row.values.items()}
        target = f"{'at least' if row.at_least else 'at most'} {show(row.bound)}"
        if row.baseline:
            target += f" x {row.baseline}" + (f" ({medians[row.baseline]})" if row.baseline in medians.keys() - names else "")
        lines.append([row.title, *(medians.get(name, "-") for name in names), target, *row.verdict()])
    print_table(["Measure", *names, "Target", "Result (range)", "Verdict"], lines)


def print_threads(runs: Sequence[tuple[str, str, list[Report]]]) -> None:
    times: dict[tuple[str, str], dict[str, list[float]]] = {}
    for title, name, threads in runs:
        # The name of an io_uring worker ends in a thread id, which differs between rounds.
        costs = [(re.sub(r"^(iou-wrk)-\d+$", r"\1", thread["name"]), thread["cpu_us_per_op"]) for thread in threads]
        for thread in {thread for thread, _ in costs}:
            total = sum(us for other, us in costs if other == thread)
            times.setdefault((title, name), {}).setdefault(thread, []).append(total)
    lines = []
    for (title, name), by_thread in times.items():
        medians = sorted(((statistics.median(rounds), thread) for thread, rounds in by_thread.items()), reverse=True)
        lines.append([title, name, ", ".join(f"{thread} {show(us)}" for us, thread in medians if us >= medians[0][0] / 100)])
    if lines:
        print_table(["Row", "Server", "CPU per operation by thread, µs"], lines)


def argument_parser(description: str | None, rows: Sequence[str]) -> argparse.ArgumentParser:
    def path(text: str) -> pathlib.Path:
        return pathlib.Path(text).resolve()

    def some_of(known: Sequence[str]) -> Callable[[str], list[str]]:
        def parse(text: str) -> list[str]:
            names = [name for name in text.split(",") if name]
            if set(names) - set(known):
                raise argparse.ArgumentTypeError(f"expected some of {','.join(known)}")
            return names
        return parse

    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=some_of(rows), default=list(rows), help=f"some of {','.join(rows)}")
    parser.add_argument("--without", type=some_of(["log-only", "zookeeper", "etcd"]), default=[], help="some of log-only,zookeeper,etcd")
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 101), metavar="N")
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement")
    parser.add_argument("--warmup", type=float, default=1, help="seconds of load before each measurement")
    parser.add_argument("--jvm-warmup", type=float, default=12, help="seconds of load on ZooKeeper before each row")
    parser.add_argument("--falconer", type=path, default=servers.RELEASE / "falconer")
    parser.add_argument("--release", type=path, metavar="FALCONER", help="a binary of release 0.1.0")
    parser.add_argument("--loadgen", type=path, default=servers.RELEASE / "falconer-loadgen")
    parser.add_argument("--log-only", type=path, default=servers.RELEASE / "log-only")
    parser.add_argument("--etcd-load", type=path, help="default: build benches/etcd-load")
    parser.add_argument("--class-path", help="ZooKeeper's jars; default: .ci/fetch-zookeeper")
    parser.add_argument("--dir", type=path, default=servers.REPO / "target", help="a directory on the disk to use")
    parser.add_argument("--json", type=path, metavar="FILE", help="save the values of every round")
    return parser


def build_etcd_load() -> pathlib.Path:
    manifest, target = servers.REPO / "benches/etcd-load/Cargo.toml", servers.REPO / "target/etcd-load"
    subprocess.run(["cargo", "build", "--quiet", "--release", "--locked", "--manifest-path", manifest, "--target-dir", target], check=True)
    return target / "release/etcd-load"


def run(parser: argparse.ArgumentParser, parts: dict[str, Callable[[Bench], list[Row]]]) -> int:
    """Measures the selected rows and prints them. Returns 1 if one could not be measured; a missed target is a result."""
    options = parser.parse_args()
    options.rivals = {name for name in (LOG_ONLY, ZOOKEEPER, ETCD) if name.lower() not in options.without}
    options.rivals |= {RELEASE} if options.release else set()
    for binary in (options.falconer, options.loadgen, options.release, options.log_only if LOG_ONLY in options.rivals else None):
        if binary and not binary.is_file():
            parser.error(f"{binary} does not exist; run `cargo build --release --workspace`")
    if ETCD in options.rivals:
        if not shutil.which("etcd"):
            parser.error("etcd is not installed; install Debian's etcd-server, or pass --without etcd")
        options.etcd_load = options.etcd_load or build_etcd_load()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    rows, status, load_average = [], 0, os.getloadavg()[0]
    with tempfile.TemporaryDirectory(prefix="targets-", dir=options.dir) as directory:
        bench = Bench(options, pathlib.Path(directory))
        for name in options.rows:
            note(name)
            bench.row = name
            try:
                rows += parts[name](bench)
            except (servers.BadRun, RuntimeError, subprocess.SubprocessError) as error:
                print(f"FAILED {name}: {error}\n", flush=True)
                status = 1
    print(f"Medians; rounds: {options.rounds} of {options.seconds:g} s. CPUs: {len(CPUS)}. Linux {os.uname().release}.",
          f"Load average at the start: {load_average:.1f}.\n")
    print_rows(rows)
    print_threads(bench.threads)
    if options.json:
        options.json.write_text(json.dumps([dataclasses.asdict(row) for row in rows], indent=1))
    return status
