"""The rows of `compare` for the highest rate that pipelined clients get from one server."""

from collections.abc import Sequence

from interleaved import CONTENDERS, ETCD, Bench, Load, Rounds, Values
from request_rows import ONE_CPU
from sustained import Usage, saturate

# Enough to keep a server busy while its log write is in flight.
CONNECTIONS, OUTSTANDING = 50, 100
WITHOUT_ETCD = [name for name in CONTENDERS if name != ETCD]
# The title, the load, and the contenders that can run it.
LOADS: dict[str, tuple[str, Load, Sequence[str]]] = {
    "get": ("Reads of 1 KiB", Load("read", CONNECTIONS, OUTSTANDING, 1024, 10_000), CONTENDERS),
    "set": ("Sets of 100 bytes", Load("write", CONNECTIONS, OUTSTANDING, 100, 10_000), CONTENDERS),
    "create": ("Creates of 100 bytes", Load("create", CONNECTIONS, OUTSTANDING, 100), CONTENDERS),
    "ycsb-a": ("YCSB A", Load("ycsb-a", CONNECTIONS, OUTSTANDING, 64, 1_000_000), WITHOUT_ETCD),
    "ycsb-c": ("YCSB C", Load("ycsb-c", CONNECTIONS, OUTSTANDING, 64, 1_000_000), WITHOUT_ETCD),
}
RATE, CORES, CPUS_ALLOWED, GENERATOR = "requests per second", "cores used", "cores allowed", "cores used by the generator"
SNAPSHOTS = "snapshots"


def ceiling(workload: str, bench: Bench) -> Rounds:
    title, load, names = LOADS[workload]

    def values(usage: Usage) -> Values:
        measures = {RATE: usage.requests_per_s, CORES: usage.cores, CPUS_ALLOWED: usage.cpus, GENERATOR: usage.generator_cores}
        measures[SNAPSHOTS] = usage.snapshots
        return {f"{title}: {measure}": value for measure, value in measures.items()}

    return saturate(bench, names, load, 1, ONE_CPU, values)
