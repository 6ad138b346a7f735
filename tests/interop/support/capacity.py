"""Compares the capacity of Falconer and ZooKeeper under the same cgroup limit. Needs root and ZOOKEEPER_CLASSPATH.

First runs random crowds. Then finds each server's limit in each dimension, in steps of about a quarter, and prints a table. Exits
with 1 if ZooKeeper serves a crowd that Falconer does not.
"""

import argparse
import dataclasses
import resource
import sys
from collections.abc import Callable

from crowds import Crowd, failure_of

LARGE = 900_000
SLOW_LINK = 312_500
SIZES = [step * 10**power // 10 for power in range(8) for step in (100, 125, 160, 200, 250, 320, 400, 500, 640, 800)]


@dataclasses.dataclass(frozen=True)
class Dimension:
    title: str
    # Roughly what Falconer and ZooKeeper serve with 512 MiB. The search starts there, so these affect only its duration.
    expected: tuple[int, int]
    crowd: Callable[[int], Crowd]
    # What the clients' machine can generate: its ports, descriptors and socket buffers are limited too.
    size_max: int = SIZES[-1]


DIMENSIONS = {
    "nodes": Dimension("Nodes of 100 bytes", (1_600_000, 800_000), lambda n: Crowd(nodes=n)),
    "shared": Dimension("Watches, 100 clients on the same paths", (10_000_000, 2_000_000), lambda n: Crowd(100, shared_watches=n // 100)),
    "private": Dimension("Watches, each on its own path", (2_500_000, 1_000_000), lambda n: Crowd(100, private_watches=n // 100)),
    "failover": Dimension(
        "The same, after a failover", (2_500_000, 1_000_000), lambda n: Crowd(100, private_watches=n // 100, failover=True)
    ),
    "sessions": Dimension("Connected sessions", (64_000, 32_000), Crowd, size_max=16_000),
    "writers": Dimension("Clients that write 900 kB at once", (800, 160), lambda n: Crowd(n, value_bytes=LARGE, writes=1), size_max=2000),
    "readers": Dimension(
        "Clients that read 8 × 900 kB at 2.5 Mbit/s, with 10 s sessions",
        (800, 800),
        lambda n: Crowd(n, value_bytes=LARGE, reads=8, link_bytes_per_s=SLOW_LINK, session_ms=10_000),
        size_max=800,
    ),
    "pipeline": Dimension(
        "Pipelined reads and writes of 900 kB, each", (2000, 160), lambda n: Crowd(value_bytes=LARGE, reads=n, writes=n), size_max=2000
    ),
}


def serves(crowd: Crowd, memory_mib: int, apache: bool) -> bool:
    failure = failure_of(crowd, memory_mib, apache=apache)
    shape = " ".join(f"{name}={value}" for name, value in dataclasses.asdict(crowd).items() if value)
    print(f"{'ZooKeeper' if apache else 'Falconer'}, {memory_mib} MiB, {shape}: {failure or 'served'}", file=sys.stderr)
    return failure is None


def capacity(dimension: Dimension, memory_mib: int, apache: bool) -> tuple[int, bool]:
    """Returns the largest size that was served, and whether the next one failed."""
    expected = min(dimension.expected[apache] * memory_mib // 512, dimension.size_max)
    smaller = [size for size in SIZES if size <= expected]
    larger = [size for size in SIZES if expected < size <= dimension.size_max]

    served = next((size for size in reversed(smaller) if serves(dimension.crowd(size), memory_mib, apache)), 0)
    if served < smaller[-1]:
        return served, True

    for size in larger:
        if not serves(dimension.crowd(size), memory_mib, apache):
            return served, True
        served = size
    return served, False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--memory", type=int, nargs="+", default=[512, 2048], metavar="MIB")
    parser.add_argument("--seeds", type=int, default=10, help="the number of random crowds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--dimensions", nargs="*", choices=DIMENSIONS, default=list(DIMENSIONS))
    options = parser.parse_args()
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))

    worse = []
    for memory_mib in options.memory:
        for seed in range(options.first_seed, options.first_seed + options.seeds):
            crowd = Crowd.from_seed(seed, memory_mib)
            if not serves(crowd, memory_mib, apache=False) and serves(crowd, memory_mib, apache=True):
                worse.append(f"seed {seed} with {memory_mib} MiB")

        print(f"\n| With {memory_mib} MiB | Falconer | ZooKeeper |\n|---|--:|--:|")
        for name in options.dimensions:
            ours, theirs = (capacity(DIMENSIONS[name], memory_mib, apache) for apache in (False, True))
            cells = [f"{size:,}" if has_failed else f"at least {size:,}" for size, has_failed in (ours, theirs)]
            print(f"| {DIMENSIONS[name].title} | {' | '.join(cells)} |", flush=True)
            if ours[0] < theirs[0]:
                worse.append(f"{name} with {memory_mib} MiB")

    if worse:
        print(f"ZooKeeper serves more: {', '.join(worse)}", file=sys.stderr)
    return int(bool(worse))


if __name__ == "__main__":
    sys.exit(main())
