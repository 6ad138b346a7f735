"""Ensembles whose peer links pass through proxies with limited bandwidth and a delay, and whose fsyncs can be slow."""

import contextlib
import queue
import socket
import threading
import time
from dataclasses import dataclass

import servers

PACKET_BYTES = 8192
# The proxy's receive buffer plays the part of a router's queue.
ROUTER_QUEUE_BYTES = 64 << 10


@dataclass
class Speed:
    """The speed of each direction of every link. It may change at any time."""

    mbit_per_s: float = 10_000
    round_trip_ms: float = 0


class Proxy:
    """Forwards connections to a port on loopback."""

    def __init__(self, target: int, speed: Speed) -> None:
        self.target, self.speed, self.port = target, speed, servers.free_port()
        self.forwarded_bytes = 0
        self.accepted: list[socket.socket] = []
        self.listener = small_socket()
        self.listener.bind(("127.0.0.1", self.port))
        self.listener.listen()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.connect, args=(self.listener.accept()[0],), daemon=True).start()

    def connect(self, near: socket.socket) -> None:
        self.accepted.append(near)
        with near, small_socket() as far, contextlib.suppress(OSError):
            self.dial(far)
            back = threading.Thread(target=self.forward, args=(far, near), daemon=True)
            back.start()
            self.forward(near, far)
            back.join()

    def dial(self, far: socket.socket) -> None:
        far.connect(("127.0.0.1", self.target))

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        in_flight: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        delivery = threading.Thread(target=deliver, args=(in_flight, sink), daemon=True)
        delivery.start()
        sent_at = 0.0
        with contextlib.suppress(OSError):
            while packet := source.recv(PACKET_BYTES):
                self.forwarded_bytes += len(packet)
                # A short sleep that overruns does not reduce the bandwidth.
                sent_at = max(sent_at, time.monotonic() - 0.01) + len(packet) * 8e-6 / self.speed.mbit_per_s
                time.sleep(max(0, sent_at - time.monotonic()))
                in_flight.put((time.monotonic() + self.speed.round_trip_ms / 2000, packet))
        in_flight.put((time.monotonic() + self.speed.round_trip_ms / 2000, b""))
        delivery.join()

    def disconnect(self) -> None:
        while self.accepted:
            with contextlib.suppress(OSError):
                self.accepted.pop().shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


def small_socket() -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, ROUTER_QUEUE_BYTES)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def deliver(in_flight: "queue.SimpleQueue[tuple[float, bytes]]", sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while True:
            due, packet = in_flight.get()
            time.sleep(max(0, due - time.monotonic()))
            if not packet:
                break
            sink.sendall(packet)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


def slow_down_fsync(server: servers.Server, delay_ms: int) -> None:
    """Delays every durable write of the server's next run. strace cannot see io_uring operations, so the server uses epoll."""
    calls = "fsync,fdatasync,pwritev2"
    inject = f"inject={calls}:delay_exit={delay_ms * 1000}"
    strace = ["strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e", f"trace={calls}", "-e", inject]
    server.prefix = ["env", "FALCONER_RUNTIME=epoll", *strace]


class SlowEnsemble(servers.Ensemble):
    """Each server reaches the others through proxies. All timeouts have their defaults."""

    def __init__(self, count: int, speed: Speed, settings: dict[str, object]) -> None:
        defaults = {"tickTime": 2000, "initLimit": 10, "syncLimit": 5, "maxClientCnxns": 0, "4lw.commands.whitelist": "*"}
        super().__init__(count, {**defaults, **settings}, apache=servers.ORACLE)
        self.speed, self.proxies = speed, []
        for number, server in enumerate(self.servers, 1):
            host, peer_port, election_port = server.settings[f"server.{number}"].split(":")
            self.proxies.append(Proxy(int(peer_port), speed))
            for other in self.servers:
                if other is not server:
                    other.settings[f"server.{number}"] = f"{host}:{self.proxies[-1].port}:{election_port}"

    def remove(self) -> None:
        super().remove()
        for proxy in self.proxies:
            proxy.close()
