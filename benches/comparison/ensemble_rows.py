"""The rows of `compare` for ensembles. The connections are spread over all servers."""

import contextlib
import dataclasses
import math
import types

from slow_devices import ROUND_TRIP_S, delay_disks, delay_links
from sustained import RunningLoad, Usage, saturate, steady_report
from interleaved import BUILDS, CPUS, LOG_ONLY, Bench, Load, Rounds, Service, StealMeter, Values, cpu_us
from request_rows import BLOCKING, SETS, THREAD_PER_STAGE, ZOOKEEPER_LIKE, stage_costs

LIGHT = dataclasses.replace(BLOCKING, rate=2000)
BLOCKING_RATE, BLOCKING_CPU = "50 blocking clients: requests per second", "50 blocking clients: CPU per request, µs"
# Gives the snapshots something to write.
TAIL_NODES = 100_000
# Enough to saturate the leader, and divisible among five servers.
SATURATING_INSERTS = Load("clickhouse-insert", 15, 64, 180)


def tail(delay_s: float, rates: tuple[int, ...], bench: Bench) -> Rounds:
    """p99 against offered load on three servers. `delay_s` is added to each flush and to the round trip between the servers."""
    def measure(name: str) -> Values:
        values: Values = {}
        with contextlib.ExitStack() as stack:
            ensemble = bench.make(name, 3)
            if delay_s:
                delay_disks(ensemble, stack, delay_s)
                delay_links(ensemble, stack, delay_s)
            stack.enter_context(bench.running(ensemble))
            bench.loadgen(ensemble, "fill", "-n", TAIL_NODES, "-s", 100)
            with RunningLoad(bench, ensemble, dataclasses.replace(BLOCKING, outstanding=8)) as running:
                running.warm_up()
                running.until_snapshot(0)

            for rate in rates:
                meter = StealMeter()
                report = steady_report(bench, ensemble, Load("mixed", 200, 20, keys=1000, flags=("--rate", rate)))
                times_us = {f"{kind.capitalize()}s at {rate:,} requests per second": report[kind]["p99_us"] for kind in ("read", "write")}
                times_us[f"Generator's lag at {rate:,}"] = report["generator"]["lag_p99_us"]

                # Beyond the capacity, the latency only tells how long the load has lasted.
                is_valid = report["ops_per_s"] >= 0.98 * rate and meter.percent() <= bench.options.steal_max
                values |= {title: time_us / 1000 if is_valid else math.nan for title, time_us in times_us.items()}
        return values

    return bench.in_turn(ZOOKEEPER_LIKE, measure)


def clients(bench: Bench) -> Rounds:
    """What blocking clients get from three saturated servers with default settings."""
    def values(usage: Usage) -> Values:
        return {BLOCKING_RATE: usage.requests_per_s, BLOCKING_CPU: usage.cpu_us_per_request}

    return saturate(bench, ZOOKEEPER_LIKE, BLOCKING, 3, CPUS, values)


def only_leader(service: Service, count: int) -> Service:
    """Returns a stand-in for `service` whose CPU time is the leader's."""
    leader = service.leader() if count > 1 else service
    return types.SimpleNamespace(name=service.name, address=service.address, pids=leader.pids)


def leader_threads(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        values: Values = {}
        arguments = ["--profile", bench.toml_file("stages", THREAD_PER_STAGE)]
        for count, title in {1: "One server", 3: "Leader of three", 5: "Leader of five"}.items():
            with bench.running(bench.make(name, count, arguments, tls=True)) as service:
                report = bench.apply(only_leader(service, count), SATURATING_INSERTS)
            costs = stage_costs(report)
            sends = sum(thread["cpu_us_per_op"] for thread in report["server_threads"] if thread["name"] == "peer-sends")
            stages = {stage: costs[stage] for stage in ("sequencer", "apply stage")} | ({"peer sends": sends} if count > 1 else {})
            values |= {f"{title}: {stage}, µs": cost for stage, cost in stages.items()}
            values[f"{title}: inferred requests per second"] = 1e6 / max(stages.values())
        return values

    return bench.in_turn(BUILDS, measure)


def against_limit(bench: Bench) -> Rounds:
    """Three servers of one shard each, beside three that only log and respond."""
    loads = {"50 blocking clients": BLOCKING, "2,000 requests per second": LIGHT, "Three blocking writers": Load("write", 3, 1, keys=100)}

    def measure(name: str) -> Values:
        values = {}
        for title, load in loads.items():
            report = bench.run(name, load, ["--shards", 1], count=3)
            values[f"{title}: CPU per request, µs"] = cpu_us(report)
            values[f"{title}: p50, µs"] = report["all"]["p50_us"]
        return values

    return bench.in_turn([*BUILDS, LOG_ONLY], measure)


def distant(bench: Bench) -> Rounds:
    """Pipelined sets with a zoo.cfg's defaults, where every commit takes a long round trip."""
    def measure(name: str) -> Values:
        with contextlib.ExitStack() as stack:
            ensemble = bench.make(name, 3)
            delay_links(ensemble, stack)
            stack.enter_context(bench.running(ensemble))
            leader = ensemble.leader()
            report = bench.apply(leader, dataclasses.replace(SETS, connections=20, outstanding=500))
        return {f"Sets per second on the leader at a round trip of {ROUND_TRIP_S * 1000:g} ms": report["ops_per_s"]}

    return bench.in_turn(BUILDS, measure)
