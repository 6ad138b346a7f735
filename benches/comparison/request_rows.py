"""The rows of `compare` for ZooKeeper's own features."""

import collections
import dataclasses
import re
from collections.abc import Sequence

import servers
from interleaved import BUILDS, CONTENDERS, CPUS, ETCD, KEEPERS, THIS, ZOOKEEPER, Bench, Load, Report, Rounds, Values, cpu_us, settle

ONE_CPU = CPUS[-1:]
ZOOKEEPER_LIKE = (*BUILDS, ZOOKEEPER)
WITH_KEEPER = (*ZOOKEEPER_LIKE, *KEEPERS)
GETS, SETS = Load("read", keys=10_000), Load("write", keys=10_000)
BLOCKING = Load("mixed", 50, 1, keys=10_000)
# The title, the load, and the contenders that can run it.
LOADS: dict[str, tuple[str, Load, Sequence[str]]] = {
    "set": ("Set", SETS, CONTENDERS),
    "get": ("Get", GETS, CONTENDERS),
    "create": ("Create", Load("create"), CONTENDERS),
    "lock": ("Lock and unlock on a deep path", Load(str(servers.REPO / "benches/locks.toml"), 8, 16, flags=("--depth", 6)), WITH_KEEPER),
    "insert": ("Request of a ClickHouse insert", Load("clickhouse-insert", 8, 16, 180), WITH_KEEPER),
    "large": ("Set of 64 KiB", Load("write", 10, 4, 64 << 10, keys=200), CONTENDERS),
}
THREAD_PER_STAGE = '[threads]\nshards = 1\npipeline = "dedicated"\npinning = "none"\n[tuning]\napply = "dedicated"\n'
# Release 0.2.0 numbers its event loops. With one shard, the second is the pipeline.
STAGES = {"shard": r"(shard|core)-0", "sequencer": r"pipeline|core-1", "apply stage": r"apply|tree"}


def one_core(workload: str, bench: Bench) -> Rounds:
    title, load, names = LOADS[workload]
    return bench.in_turn(names, lambda name: {title: cpu_us(bench.run(name, load, cpus=ONE_CPU))})


def three_servers(workload: str, bench: Bench) -> Rounds:
    title, load, names = LOADS[workload]
    replicated = [name for name in names if name in (*ZOOKEEPER_LIKE, ETCD)]
    return bench.in_turn(replicated, lambda name: {f"{title}, three servers": cpu_us(bench.run(name, load, ["--shards", 1], count=3))})


def stage_costs(report: Report) -> Values:
    """Returns the CPU time per operation of each stage of one server."""
    costs: Values = collections.defaultdict(float)
    for thread in report["server_threads"]:
        stage = next((stage for stage, names in STAGES.items() if re.match(names, thread["name"])), "other threads")
        costs[stage] += thread["cpu_us_per_op"]
    if not {"shard", "sequencer"} <= costs.keys():
        raise RuntimeError("the server has unknown thread names")
    return costs


def threads(workload: str, bench: Bench) -> Rounds:
    title, load, _ = LOADS[workload]

    def measure(name: str) -> Values:
        costs = stage_costs(bench.run(name, load, ["--profile", bench.toml_file("stages", THREAD_PER_STAGE)]))
        costs["busiest serial thread"] = max(costs["sequencer"], costs["apply stage"])
        return {f"{title}: {stage}": costs[stage] for stage in (*STAGES, "other threads", "busiest serial thread")}

    return bench.in_turn(BUILDS, measure)


def with_variant(title: str, value: float, variant: str, varied: float) -> Values:
    return {title: value, f"The same {variant}, as a multiple": varied / value}


def depth(bench: Bench) -> Rounds:
    def cost(name: str, levels: int) -> float:
        # A level has 12 bytes.
        return cpu_us(bench.run(name, Load("churn", flags=("--depth", levels, "--root", "/r" + "r" * 12 * (8 - levels))), cpus=ONE_CPU))

    title, variant = "Create or delete on a long, shallow path, CPU µs", "eight levels deeper"
    return bench.in_turn(BUILDS, lambda name: with_variant(title, cost(name, 0), variant, cost(name, 8)))


def idle_watchers(bench: Bench) -> Rounds:
    def cost(name: str, watchers: int) -> float:
        return cpu_us(bench.run(name, Load("write", 1, 1, keys=100, flags=("--idle-watchers", watchers)), ["--shards", 16]))

    title, variant = "Lone set with 16 shards, CPU µs", "with 64 idle watchers"
    return bench.in_turn(BUILDS, lambda name: with_variant(title, cost(name, 0), variant, cost(name, 64)))


def with_shards(bench: Bench, shards: int, more: str = "") -> list[object]:
    """Returns the arguments for a server whose sequencer has its own thread, however few shards it has."""
    threads = f'[threads]\nshards = {shards}\npipeline = "dedicated"\npinning = "none"\n'
    return ["--profile", bench.toml_file(f"shards-{shards}", threads + more)]


def shared_shard(bench: Bench) -> Rounds:
    """Bounds what moving a connection to an idle shard could gain."""
    def rate(name: str, load: Load, shards: int) -> float:
        return float(bench.run(name, dataclasses.replace(load, connections=2, outstanding=64), with_shards(bench, shards))["ops_per_s"])

    def measure(name: str) -> Values:
        return {f"{title}: rate of two sessions on two shards, as a multiple of one shard": rate(name, load, 2) / rate(name, load, 1)
                for title, load, _ in (LOADS["insert"], LOADS["get"])}

    return bench.in_turn([THIS], measure)


def epoll(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        on_uring, on_epoll = (cpu_us(bench.run(name, SETS, ["--runtime", runtime], cpus=ONE_CPU)) for runtime in ("uring", "epoll"))
        return {"CPU per set on epoll, as a multiple of io_uring": on_epoll / on_uring}

    return bench.in_turn([THIS], measure)


def latency(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        times = bench.run(name, Load("write", 1, 1, keys=100), cpus=ONE_CPU)["all"]
        return {f"Lone set, {rank}, µs": times[f"{rank}_us"] for rank in ("p50", "p99")}

    return bench.in_turn(CONTENDERS, measure)


def nodes(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        count = bench.options.nodes
        with bench.running(bench.make(name)) as server:
            empty_bytes = server.live_heap_bytes() or server.resident_bytes()
            bench.loadgen(server, "fill", "-n", count, "-s", 100)
            server.stop()
            seconds = server.start(servers.last_filled(count))
            settle(server)
            return {"Memory per node of 100 B, bytes": ((server.live_heap_bytes() or server.resident_bytes()) - empty_bytes) / count,
                    f"Restart after kill -9 with {count:,} nodes, s": seconds}

    return bench.in_turn(ZOOKEEPER_LIKE, measure)


def sessions(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        with bench.running(bench.make(name)) as server:
            # The first run leaves out what is allocated only once.
            _, report = (bench.loadgen(server, "idle", "-c", count, "-w", 0, "-d", 0.5) for count in (100, bench.options.sessions))
        return {f"Memory per idle session, of {bench.options.sessions:,}, bytes": report["bytes_per_session"]}

    return bench.in_turn(ZOOKEEPER_LIKE, measure)
