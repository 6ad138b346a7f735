"""The row of `compare` that replays recorded traffic."""

import dataclasses

import servers
from interleaved import Bench, Load, Rounds, cpu_us
from request_rows import ONE_CPU, ZOOKEEPER_LIKE

COPIES = 8


@dataclasses.dataclass(frozen=True)
class Replay(Load):
    def arguments(self) -> list[object]:
        # --ops overrides the duration, so that a slow server gets the same requests as a fast one.
        return ["replay", self.workload, "--copies", COPIES, "--speed", "max", "--ops", 10**9]


def clickhouse(bench: Bench) -> Rounds:
    load = Replay(str(servers.REPO / "benches/traces/clickhouse.trace"))
    return bench.in_turn(ZOOKEEPER_LIKE, lambda name: {"Recorded ClickHouse traffic": cpu_us(bench.run(name, load, cpus=ONE_CPU))})
