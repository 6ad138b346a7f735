"""The rows of `compare` for costs that could grow with the number of shards."""

import concurrent.futures
import pathlib
import re
import time

import callgrind
from interleaved import BUILDS, Bench, Load, Rounds, Service, Values, cpu_us
from request_rows import with_shards

LONE_SETS = {"A lone set": Load("write", 1, 1, keys=100), "100 sets per second": Load("write", 1, 1, keys=100, rate=100)}
# Only the sequencer and the apply stage run these functions.
SERIAL_FUNCTIONS = re.compile("Preparer|TxnApplier")


def lone_set(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        values = {}
        for title, load in LONE_SETS.items():
            one_us, many_us = (cpu_us(bench.run(name, load, with_shards(bench, shards))) for shards in (1, 16))
            values[f"{title}: CPU with one shard, µs"] = one_us
            values[f"{title}: CPU with 16 shards, as a multiple"] = many_us / one_us
        return values

    return bench.in_turn(BUILDS, measure)


def fairness(bench: Bench) -> Rounds:
    """Each shard has one saturating connection from a generator of its own. The large sets exceed what the sequencer admits."""
    shards = 16

    def p99_us(service: Service, number: int, size: int, start: int) -> float:
        arguments = [*Load("write", 1, 1000, size, keys=1000).arguments(), "--root", f"/load{number}", "--start-at", start]
        return float(bench.loadgen(service, *arguments, "-w", 1, "-d", 2 * bench.options.seconds, "--keep")["all"]["p99_us"])

    def measure(name: str) -> Values:
        values = {}
        for title, size in {"100 bytes": 100, "8 KiB": 8192}.items():
            with bench.running(bench.make(name, arguments=with_shards(bench, shards))) as service:
                start = int(time.time()) + 4
                with concurrent.futures.ThreadPoolExecutor(shards) as pool:
                    runs = [pool.submit(p99_us, service, number, size, start) for number in range(shards)]
                times = [run.result() for run in runs]
            values[f"16 saturated shards, sets of {title}: worst p99 as a multiple of the best"] = max(times) / min(times)
        return values

    return bench.in_turn(BUILDS, measure)


def serial_instructions(directory: pathlib.Path) -> int:
    """Sums callgrind's first dump over the serial threads."""
    texts = [file.read_text() for file in directory.glob("counts.1-*")]
    counts = [callgrind.total(text) for text in texts if SERIAL_FUNCTIONS.search(text)]
    if not counts:
        raise RuntimeError("callgrind found no serial thread; the binary needs its symbols")
    return sum(counts)


def instructions(bench: Bench) -> Rounds:
    def per_set(name: str, shards: int) -> float:
        arguments = with_shards(bench, shards, 'runtime = "epoll"\n[tuning]\napply = "dedicated"\n[data]\nscrub_interval_ms = 0\n')
        server = bench.make(name, arguments=arguments)
        callgrind.wrap(server, "--separate-threads=yes", "--fair-sched=yes")
        with bench.running(server):
            callgrind.control(server, "zero")
            report = bench.loadgen(server, *Load("write", 64, 16, keys=1024).arguments(), "-w", 0, "-d", 10, "--keep", "--skip-final-check")
            callgrind.control(server, "dump")
            return serial_instructions(server.directory) / float(report["ops"])

    def measure(name: str) -> Values:
        few = per_set(name, 4)
        values = {"Instructions of the serial threads per set, with 4 shards": few}
        return values | {f"The same with {shards} shards, as a multiple": per_set(name, shards) / few for shards in (16, 64)}

    return bench.in_turn(BUILDS, measure, rounds=1)
