"""The rows of `compare` for the change feed."""

import contextlib
import dataclasses
import pathlib
import re
import struct
import time

import callgrind
import servers
from interleaved import BUILDS, ETCD, THIS, Bench, Load, Report, Rounds, Service, Values, cpu_us, run_time_us, settle

ROOT = "/falconer-loadgen"
FEED_OPCODE, START_NOW, START_POSITION, CHANGES, POSITION_BYTES = 2020, 0, 3, 2, 24
MISSED = 100
# Only sets, so that one write is one event, as in etcd.
SETS = 'recipe = "feed"\nconsumers = 1\n'


def connect(server: Service) -> Service:
    return servers.Client(server.port, timeout_s=60, session_timeout_ms=40_000)


def start_feed(client: Service, position: bytes | None = None, path: str = ROOT) -> None:
    start = struct.pack(">?B24sii", True, START_POSITION if position else START_NOW, position or b"", 0, 0)
    if client.call(FEED_OPCODE, servers._string(path) + start) != 0:
        raise RuntimeError("the server rejected the feed")


def read_feed(client: Service, transactions: int) -> bytes:
    """Returns the position after this many transactions."""
    while True:
        # A message follows a response header of 16 bytes.
        message: bytes = client.reply()[16:]
        if message[0] != CHANGES:
            raise RuntimeError(f"the feed ended with the message {message.hex()}")
        transactions -= struct.unpack_from(">i", message, 1 + POSITION_BYTES)[0]
        if transactions <= 0:
            return message[1:1 + POSITION_BYTES]


def set_nodes(client: Service, count: int, size: int = 100) -> None:
    """Sets the first nodes of a filled tree. The requests are sent together, so that they share a batch."""
    records = [struct.pack(">ii", 1, servers.SET_DATA) + servers._string(servers.last_filled(number + 1)) + servers._string("x" * size)
               + struct.pack(">i", -1) for number in range(count)]
    client.sock.sendall(b"".join(struct.pack(">i", len(record)) + record for record in records))
    if any(client.reply()[12:16] != bytes(4) for _ in records):
        raise RuntimeError("a write failed")


def position_before_writes(leader: Service, count: int, size: int) -> bytes:
    with connect(leader) as consumer:
        start_feed(consumer)
        position = read_feed(consumer, 0)
    with connect(leader) as writer:
        for _ in range(count):
            set_nodes(writer, 1, size)
    return position


def old_consumers_mb(leader: Service, member: Service) -> float:
    """Returns the peak growth of the member while 20 consumers resume, most of them from before its buffer."""
    positions = [position_before_writes(leader, 50, 20_000) for _ in range(20)]
    settle(member)
    process = pathlib.Path(f"/proc/{member.process.pid}")
    # Resets the peak to the current size.
    (process / "clear_refs").write_text("5")
    before = member.resident_bytes()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(member)) for _ in positions]
        for client, position in zip(clients, positions, strict=True):
            start_feed(client, position)
        for number, client in enumerate(reversed(clients), 1):
            read_feed(client, 50 * number)
    return float(int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0]) * 1024 - before) / 1e6


def resume(bench: Bench, nodes: int, rounds: int | None = None) -> Rounds:
    """Each value is the mean of both followers, which have never had a consumer. Opening the session is not included."""
    def measure(name: str) -> Values:
        with bench.running(bench.make(name, 3)) as ensemble:
            bench.loadgen(ensemble.leader(), "fill", "-n", nodes, "-s", 100)
            leader = ensemble.leader()
            position, used_us, waited_us = position_before_writes(leader, MISSED, 100), 0.0, 0.0
            followers = [server for server in ensemble.servers if server is not leader]
            settle(ensemble, limit_s=30)
            for follower in followers:
                with connect(follower) as client:
                    time.sleep(0.2)
                    before_us, began = run_time_us(follower), time.monotonic()
                    start_feed(client, position)
                    read_feed(client, MISSED)
                    waited_us += (time.monotonic() - began) * 1e6 / 2
                    time.sleep(0.005)
                    used_us += (run_time_us(follower) - before_us) / 2
            title = f"{nodes:,} nodes: resuming after {MISSED} changes"
            return {f"{title}, CPU µs": used_us, f"{title}, elapsed µs": waited_us,
                    f"{nodes:,} nodes: memory for 20 consumers at old positions, MB": old_consumers_mb(leader, followers[0])}

    return bench.in_turn([THIS], measure, rounds)


def resume_small(bench: Bench) -> Rounds:
    """Rereading is one pipelined get per node, without the child lists."""
    nodes = bench.options.resume_nodes[0]
    title, load = f"{nodes:,} nodes: rereading them all, CPU µs", Load("read", 1, 1000, keys=nodes)
    return bench.in_turn([THIS], lambda name: {title: cpu_us(bench.run(name, load)) * nodes}) | resume(bench, nodes)


def resume_large(bench: Bench) -> Rounds:
    return resume(bench, bench.options.resume_nodes[1], rounds=1)


def instructions(bench: Bench) -> Rounds:
    """Counts all threads of a real server."""
    def measure(name: str) -> Values:
        # A scrub would fall into any one of the three counts.
        profile = bench.toml_file("no-scrubs", "[data]\nscrub_interval_ms = 0\n")
        server = bench.make(name, arguments=["--shards", 1, "--runtime", "epoll", "--profile", profile])
        callgrind.wrap(server)

        def count(consumer: Service = None) -> float:
            """The server's periodic work falls into some counts."""
            return min(count_once(consumer) for _ in range(3))

        def count_once(consumer: Service) -> float:
            with connect(server) as writer:
                for order, batches in (("zero", 20), ("dump", 200)):
                    for _ in range(batches):
                        set_nodes(writer, 100)
                        if consumer:
                            read_feed(consumer, 100)
                    # The change files are written with a delay.
                    time.sleep(0.15)
                    callgrind.control(server, order)
            return callgrind.total(max(server.directory.glob("counts.*")).read_text()) / batches / 100

        with bench.running(server):
            bench.loadgen(server, "fill", "-n", 10_000, "-s", 100)
            values = {"Instructions per set before the first consumer": count()}
            with connect(server) as consumer:
                start_feed(consumer, path="/quiet")
                values["Instructions per set with a consumer of another path"] = count()
            with connect(server) as consumer:
                start_feed(consumer)
                return values | {"Instructions per set with a consumer that receives it": count(consumer)}

    return bench.in_turn(BUILDS, measure, rounds=1)


def catch_up(bench: Bench) -> Rounds:
    """The consumer starts after the writes, so it reads the change files."""
    def measure(name: str) -> Values:
        profile = bench.toml_file("retention", "[feed]\nretention_s = 3600\nretention_mb = 16384\n")
        report = bench.run(name, Load(bench.toml_file("catch-up", SETS + "catch-up = true\n"), keys=10_000), ["--profile", profile])
        return {"Catching up from disk, changes per second": report["events"] / report["catch_up_s"]}

    return bench.in_turn(BUILDS, measure)


def events(bench: Bench, name: str, consumers: int, rate: int) -> Report:
    """Returns the CPU time and the latency of an event, measured from when its write was sent."""
    load = Load("feed", 10, 1, keys=1000, rate=rate, consumers=consumers)
    if name == ETCD:
        return bench.run(name, load)
    report = bench.run(name, dataclasses.replace(load, workload=bench.toml_file("sets", SETS)))
    notify = report["operations"]["notify"]
    return {"server_cpu_us_per_op": cpu_us(report) * report["ops"] / notify["response"]["ops"], "all": notify.get("service")}


def latency(bench: Bench) -> Rounds:
    def measure(name: str) -> Values:
        times = events(bench, name, consumers=10, rate=500)["all"]
        return {f"Write to event with 10 consumers, {rank}, µs": times[f"{rank}_us"] for rank in ("p50", "p99")}

    return bench.in_turn([*BUILDS, ETCD], measure)


def fan_out(bench: Bench) -> Rounds:
    return bench.in_turn([*BUILDS, ETCD], lambda name: {"CPU per event with 1,000 consumers, µs": cpu_us(events(bench, name, 1000, 20))})
