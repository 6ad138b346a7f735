"""The rows of `compare` for slow disks."""

import contextlib
import os
import pathlib
import statistics
import tempfile
import time

from interleaved import BUILDS, Bench, Load, Rounds, Values, settle
from slow_devices import cap_writes, delay_disks

WRITERS = {
    "One blocking writer": Load("write", 1, 1, keys=100),
    **{f"{count} blocking writers": Load("write", count, 1, keys=100) for count in (2, 3, 15, 48)},
}
# Connections, and writes per flush time.
ARRIVALS = {"Poisson arrivals, 0.6 per flush": (48, 0.6), "Poisson arrivals, 4 per flush": (48, 4), "Four writers that pause": (4, 0.6)}
CLOUD_VOLUME_BYTES_PER_S = 125_000_000


def fsync_us(directory: pathlib.Path) -> float:
    """Returns the median time to overwrite a block durably."""
    times = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(101):
            began = time.perf_counter()
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file)
            times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e6


def slow_disk(bench: Bench) -> Rounds:
    """The mean latency of writes on three servers, as a multiple of the disk's fsync."""
    flush_s = bench.options.flush_ms / 1000
    loads = WRITERS | {title: Load("write", count, 1, keys=100, flags=("--rate", round(per_flush / flush_s)))
                       for title, (count, per_flush) in ARRIVALS.items()}

    def measure(name: str) -> Values:
        unit_us = fsync_us(ensembles[name].servers[0].directory)
        latencies = {f"{title}, fsyncs": bench.apply(ensembles[name], load)["all"]["mean_us"] / unit_us for title, load in loads.items()}
        return {"One fsync, µs": unit_us} | latencies

    with contextlib.ExitStack() as stack:
        ensembles = {name: bench.make(name, 3) for name in bench.present(BUILDS)}
        for ensemble in ensembles.values():
            delay_disks(ensemble, stack, flush_s)
            stack.enter_context(bench.running(ensemble))
        return bench.in_turn(BUILDS, measure)


def capped_disk(bench: Bench) -> Rounds:
    """Large sets beside the snapshots of a large tree, with and without a cloud volume's bandwidth."""
    load = Load("write", 50, 20, 10_000, keys=1000, flags=("--rate", 1500, "--root", "/sets"))

    def p99_ms(name: str, is_capped: bool) -> float:
        with contextlib.ExitStack() as stack:
            server = stack.enter_context(bench.running(bench.make(name)))
            bench.loadgen(server, "fill", "-n", bench.options.large_nodes // 5, "-s", 100)
            settle(server)
            if is_capped:
                cap_writes(server, stack, CLOUD_VOLUME_BYTES_PER_S)
            return float(bench.loadgen(server, *load.arguments(), "-d", 60)["all"]["p99_us"]) / 1000

    def measure(name: str) -> Values:
        free_ms, capped_ms = p99_ms(name, False), p99_ms(name, True)
        return {"1,500 sets of 10 kB per second: p99, ms": free_ms, "The same at 125 MB/s: p99, ms": capped_ms}

    return bench.in_turn(BUILDS, measure)
