"""The rows of `compare` for large trees. Each contender fills its tree once, and keeps its files between the rounds."""

import contextlib
import dataclasses
import os
import re
import shutil
from collections.abc import Callable, Sequence

import servers
from slow_devices import ROUND_TRIP_S, delay_links
from interleaved import BUILDS, Bench, Rounds, Service, Values, run_time_us, settle
from request_rows import LOADS, THREAD_PER_STAGE, ZOOKEEPER_LIKE, stage_costs
from sustained import steady_usage

LAST_NODE = "/filled"


def fill(bench: Bench, service: Service, count: int) -> None:
    bench.loadgen(service, "fill", "-n", count, "--clickhouse")
    with servers.Client(getattr(service, "servers", [service])[0].port) as client:
        if client.write(LAST_NODE):
            raise RuntimeError(f"cannot create {LAST_NODE}")


def in_turn(bench: Bench, names: Sequence[str], size: int, count: int, measure: Callable[[Service], Values]) -> Rounds:
    """Gives `measure` a stopped service of `size` servers that holds `count` nodes."""
    with contextlib.ExitStack() as stack:
        services: dict[str, Service] = {}
        for name in bench.present(names):
            services[name] = stack.enter_context(bench.running(bench.make(name, size)))
            fill(bench, services[name], count)
            settle(services[name], limit_s=120)
            services[name].stop()

        def measure_one(name: str) -> Values:
            try:
                return measure(services[name])
            finally:
                services[name].stop()

        return bench.in_turn(names, measure_one)


def restart(bench: Bench) -> Rounds:
    count = bench.options.large_nodes

    def measure(server: Service) -> Values:
        seconds = server.start(LAST_NODE)
        with open(f"/proc/{server.process.pid}/status") as status:
            peak_kib = int(re.findall(r"VmHWM:\s+(\d+)", status.read())[0])
        return {f"Restart after kill -9 with {count:,} nodes, s": seconds, "The same, CPU-seconds": run_time_us(server) / 1e6,
                "The same, peak memory per node, bytes": peak_kib * 1024 / count}

    return in_turn(bench, BUILDS, 1, count, measure)


def insert(bench: Bench) -> Rounds:
    count = bench.options.large_nodes

    def cost_us(server: Service) -> float:
        return steady_usage(bench, server, LOADS["insert"][1]).cpu_us_per_request

    def measure(name: str) -> Values:
        with bench.running(bench.make(name)) as server:
            empty_us = cost_us(server)
        with bench.running(bench.make(name)) as server:
            fill(bench, server, count)
            large_us = cost_us(server)
            if int(re.findall(r"Node count: (\d+)", servers.four_letters(server.port, "srvr"))[0]) < count:
                raise RuntimeError("the load has deleted the large tree")
        return {f"Insert beside {count:,} nodes, CPU µs per request": large_us, "The same, against an empty tree": large_us / empty_us}

    return bench.in_turn(BUILDS, measure)


def apply_stage(bench: Bench) -> Rounds:
    """The serial threads under inserts, on a small tree and beside a large one."""
    count = bench.options.large_nodes // 2
    arguments = ["--profile", bench.toml_file("stages", THREAD_PER_STAGE)]
    load = dataclasses.replace(LOADS["insert"][1], flags=("--root", "/inserts"))

    def measure(title: str, server: Service) -> Values:
        costs = stage_costs(bench.apply(server, load))
        settle(server)
        return {f"{title}: {stage}": costs[stage] for stage in ("shard", "sequencer", "apply stage")}

    with contextlib.ExitStack() as stack:
        running = {name: stack.enter_context(bench.running(bench.make(name, 1, arguments))) for name in bench.present(BUILDS)}
        small = bench.in_turn(BUILDS, lambda name: measure("Insert on a small tree", running[name]))

        for server in running.values():
            fill(bench, server, count)
            settle(server)
        return small | bench.in_turn(BUILDS, lambda name: measure(f"Insert beside {count:,} nodes", running[name]))


def refill_follower(ensemble: Service) -> float:
    """Returns the seconds until a follower with an empty directory serves the whole tree."""
    leader = ensemble.start().leader()
    follower = next(server for server in ensemble.servers if server is not leader)
    follower.stop()
    for path in (follower.directory / "data").iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != "myid":
            path.unlink()
    # Freeing the blocks of the deleted files would compete with the transfer.
    os.sync()
    settle(leader, limit_s=60)
    seconds: float = follower.start(LAST_NODE)
    settle(follower, limit_s=60)
    ensemble.stop()
    return seconds


def catch_up(bench: Bench, names: Sequence[str], count: int) -> Rounds:
    def measure(ensemble: Service) -> Values:
        near_s = refill_follower(ensemble)
        with contextlib.ExitStack() as stack:
            delay_links(ensemble, stack)
            far_s = refill_follower(ensemble)
        title = f"Empty follower serves {count:,} nodes"
        return {f"{title}, s": near_s, f"{title} at a round trip of {ROUND_TRIP_S * 1000:g} ms, s": far_s}

    return in_turn(bench, names, 3, count, measure)


def catch_up_small(bench: Bench) -> Rounds:
    return catch_up(bench, ZOOKEEPER_LIKE, bench.options.large_nodes // 5)


def catch_up_large(bench: Bench) -> Rounds:
    return catch_up(bench, BUILDS, bench.options.large_nodes)
