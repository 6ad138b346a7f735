"""Compares the capacity of Falconer and ZooKeeper under the same cgroup limit. Needs root and ZOOKEEPER_CLASSPATH.

First runs random crowds. Then doubles each dimension until the server fails, narrows the result, and prints a table. Exits with 1
if ZooKeeper serves a crowd that Falconer does not.
"""

import argparse
import dataclasses
import resource
import sys
from collections.abc import Callable

from crowds import Crowd, failure_of

LARGE = 900_000
SLOW_LINK = 312_500


@dataclasses.dataclass(frozen=True)
class Dimension:
    title: str
    # The first size to try with 512 MiB, and how often to double it at most.
    start: int
    doublings: int
    crowd: Callable[[int], Crowd]


DIMENSIONS = {
    "nodes": Dimension("Nodes of 100 bytes", 400_000, 4, lambda n: Crowd(nodes=n)),
    "shared": Dimension("Watches, 100 clients on the same paths", 1_000_000, 5, lambda n: Crowd(100, shared_watches=n // 100)),
    "private": Dimension("Watches, each on its own path", 400_000, 4, lambda n: Crowd(100, private_watches=n // 100)),
    "failover": Dimension("The same, after a failover", 400_000, 4, lambda n: Crowd(100, private_watches=n // 100, failover=True)),
    "sessions": Dimension("Connected sessions", 4000, 2, lambda n: Crowd(n)),
    "writers": Dimension("Clients that write 900 kB at once", 100, 4, lambda n: Crowd(n, value_bytes=LARGE, writes=1)),
    "readers": Dimension(
        "Clients that read 8 × 900 kB at 2.5 Mbit/s", 100, 3, lambda n: Crowd(n, value_bytes=LARGE, reads=8, link_bytes_per_s=SLOW_LINK)
    ),
    "pipeline": Dimension("Pipelined reads and writes of 900 kB, each", 100, 3, lambda n: Crowd(value_bytes=LARGE, reads=n, writes=n)),
}
# One address has no more ports to connect from, and the usual limit on descriptors is not much higher.
CLIENTS_MAX = 16_000


def serves(crowd: Crowd, memory_mib: int, apache: bool) -> bool:
    failure = failure_of(crowd, memory_mib, apache=apache)
    shape = " ".join(f"{name}={value}" for name, value in dataclasses.asdict(crowd).items() if value)
    print(f"{'ZooKeeper' if apache else 'Falconer'}, {memory_mib} MiB, {shape}: {failure or 'served'}", file=sys.stderr)
    return failure is None


def capacity(dimension: Dimension, memory_mib: int, bisections: int, apache: bool) -> tuple[int, bool]:
    """Returns the largest size that was served, and whether a larger one failed."""
    served = 0
    for doublings in range(dimension.doublings + 1):
        size = (dimension.start * memory_mib // 512) << doublings
        if dimension.crowd(size).clients > CLIENTS_MAX:
            return served, False
        if not serves(dimension.crowd(size), memory_mib, apache):
            break
        served = size
    else:
        return served, False

    failed = size
    for _ in range(bisections):
        size = (served + failed) // 2
        if serves(dimension.crowd(size), memory_mib, apache):
            served = size
        else:
            failed = size
    return served, True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--memory", type=int, nargs="+", default=[512, 2048], metavar="MIB")
    parser.add_argument("--seeds", type=int, default=10, help="the number of random crowds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--dimensions", nargs="*", choices=DIMENSIONS, default=list(DIMENSIONS))
    parser.add_argument("--bisections", type=int, default=2, help="steps that narrow each result")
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
            ours, theirs = (capacity(DIMENSIONS[name], memory_mib, options.bisections, apache) for apache in (False, True))
            cells = [f"{size:,}" if has_failed else f"at least {size:,}" for size, has_failed in (ours, theirs)]
            print(f"| {DIMENSIONS[name].title} | {' | '.join(cells)} |", flush=True)
            if ours[0] < theirs[0]:
                worse.append(f"{name} with {memory_mib} MiB")

    if worse:
        print(f"ZooKeeper serves more: {', '.join(worse)}", file=sys.stderr)
    return int(bool(worse))


if __name__ == "__main__":
    sys.exit(main())
