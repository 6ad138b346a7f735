"""The rows of `compare` for large trees. Each contender fills its tree once, and keeps its files between the rounds."""

import contextlib
import queue
import re
import shutil
import socket
import threading
import time
from collections.abc import Callable, Sequence

import servers
from interleaved import BUILDS, Bench, Rounds, Service, Values, cpu_us, run_time_us, settle
from request_rows import LOADS, ZOOKEEPER_LIKE

LAST_NODE = "/filled"
ROUND_TRIP_S = 0.025
# Long enough to include snapshots and scrubs.
INSERT_SECONDS = 45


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
    count, load = bench.options.large_nodes, LOADS["insert"][1]

    def cost_us(server: Service) -> float:
        return cpu_us(bench.loadgen(server, *load.arguments(), "-w", 1, "-d", INSERT_SECONDS, "--keep"))

    def measure(name: str) -> Values:
        with bench.running(bench.make(name)) as server:
            empty_us = cost_us(server)
        with bench.running(bench.make(name)) as server:
            fill(bench, server, count)
            large_us = cost_us(server)
        return {f"Insert beside {count:,} nodes, CPU µs per request": large_us, "The same, against an empty tree": large_us / empty_us}

    return bench.in_turn(BUILDS, measure)


class DelayedLink:
    """Forwards connections to a port on loopback, and adds `ROUND_TRIP_S`."""

    def __init__(self, target: int) -> None:
        self.target, self.listener = target, socket.create_server(("127.0.0.1", servers.free_port()))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.connect, args=(self.listener.accept()[0],), daemon=True).start()

    def connect(self, near: socket.socket) -> None:
        with near, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as far:
            back = threading.Thread(target=forward, args=(far, near), daemon=True)
            back.start()
            forward(near, far)
            back.join()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def forward(source: socket.socket, sink: socket.socket) -> None:
    in_flight: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def deliver() -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(in_flight.get, (0.0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    delivery = threading.Thread(target=deliver, daemon=True)
    delivery.start()
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 20):
            in_flight.put((time.monotonic() + ROUND_TRIP_S / 2, data))
    in_flight.put((0.0, b""))
    delivery.join()


def delay_links(ensemble: Service, stack: contextlib.ExitStack) -> None:
    """Until `stack` closes, servers that start reach each other through a `DelayedLink`."""
    for server in ensemble.servers:
        stack.callback(setattr, server, "settings", server.settings)
    for number, own in enumerate(ensemble.servers, 1):
        line, port = re.findall(rf"(server\.{number}=127\.0\.0\.1:(\d+):)", own.settings)[0]
        link = stack.enter_context(contextlib.closing(DelayedLink(int(port))))
        for other in (server for server in ensemble.servers if server is not own):
            other.settings = other.settings.replace(line, f"server.{number}=127.0.0.1:{link.listener.getsockname()[1]}:")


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
