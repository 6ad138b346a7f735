"""Crowds of well-behaved clients, run against Falconer or ZooKeeper under a real memory limit.

A server has served a crowd if no request failed, no connection was lost, it holds every watch, and a sample of the watches fired.
"""

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import logging
import random
import re
import resource
import socket
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any

import servers
import wire
from cgroups import memory_cgroup

# Long enough that no client needs to ping.
SESSION_MS = 3_600_000
SETTINGS = {
    "tickTime": 2000, "initLimit": 30, "syncLimit": 15, "maxClientCnxns": 0, "maxSessionTimeout": SESSION_MS,
    "4lw.commands.whitelist": "*", "admin.enableServer": "false",
}
# A server that leaves a client without a response for this long has failed.
SILENCE_S = 120
EVENT_XID, PING_XID = wire.i32(-1), wire.i32(-2)
# Nodes per parent, and paths per setWatches.
BATCH = 1000
# ZooKeeper keeps its last 500 transactions in memory, so larger multis would lower its capacity.
NODES_PER_MULTI = 50
MULTIS_IN_FLIGHT = 100
# Clients that connect or set their watches at the same time.
AT_ONCE = 32
# The watches of each kind that are fired, per client.
FIRED = 2
# Nodes with large values. Client n uses node n modulo this.
VALUES = 16

# After the first failure, asyncio would log that of every other client.
logging.getLogger("asyncio").setLevel(logging.CRITICAL)


class NotServed(Exception):
    """The server has failed a client."""


@dataclasses.dataclass(frozen=True)
class Crowd:
    clients: int = 1
    # Nodes of 100 bytes in the tree.
    nodes: int = 0
    # Watches of each client: on paths that all watch, and on its own. A path has about 60 bytes.
    shared_watches: int = 0
    private_watches: int = 0
    # Each client sends all its reads and then all its writes without waiting for a response.
    value_bytes: int = 0
    reads: int = 0
    writes: int = 0
    # The speed of each client's link in either direction; 0 for no limit.
    link_bytes_per_s: int = 0
    session_ms: int = SESSION_MS
    # The clients use two followers. One is killed, and its clients move to the other.
    failover: bool = False

    @staticmethod
    def from_seed(seed: int, memory_mib: int) -> "Crowd":
        dice = random.Random(seed)
        clients = dice.choice([1, 5, 20, 100, 200, 1000])
        value_bytes = dice.choice([1000, 10_000, 100_000, 900_000])
        requests = min(500, max(1, (memory_mib << 19) // clients // value_bytes))
        return Crowd(
            clients=clients,
            nodes=dice.randrange(400 * memory_mib),
            shared_watches=dice.randrange(1200 * memory_mib // clients),
            private_watches=dice.randrange(600 * memory_mib // clients),
            value_bytes=value_bytes,
            reads=dice.randint(0, requests),
            writes=dice.randint(0, requests),
            link_bytes_per_s=dice.choice([0, max(300_000, requests * value_bytes // 5)]),
            failover=dice.random() < 0.3,
        )


def batches(items: Iterable[Any], size: int) -> Iterator[list[Any]]:
    rest = iter(items)
    while batch := list(itertools.islice(rest, size)):
        yield batch


def watched_paths(owner: str, numbers: range) -> list[str]:
    return [f"/watched/{owner}-{number:048}" for number in numbers]


@functools.lru_cache(maxsize=1000)
def watches_record(owner: str, numbers: range) -> bytes:
    return wire.set_watches_record(0, exist=watched_paths(owner, numbers))


class Client:
    def __init__(self, crowd: Crowd, number: int) -> None:
        self.crowd = crowd
        self.number = number
        self.session = 0
        self.password = bytes(16)
        self.events: list[str] = []
        self.bytes_per_s = 0
        self.is_sending = False

    async def connect(self, port: int, cleanup: contextlib.ExitStack) -> None:
        sock = socket.socket()
        sock.setblocking(False)
        if self.crowd.link_bytes_per_s:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
        self.reader, self.writer = await asyncio.open_connection(sock=sock)
        cleanup.callback(self.writer.transport.abort)

        self.writer.write(wire.buffer(wire.Connection.handshake_record(self.crowd.session_ms, self.session, self.password)))
        hello = wire.Reader((await self.receive())[8:])
        self.session, self.password = hello.i64(), hello.buffer()
        if not self.session:
            raise NotServed("a session has expired")
        cleanup.callback(asyncio.create_task(self.ping(self.writer)).cancel)

    async def ping(self, writer: asyncio.StreamWriter) -> None:
        while not writer.is_closing():
            await asyncio.sleep(self.crowd.session_ms / 3000)
            if not self.is_sending:
                writer.write(wire.buffer(PING_XID + wire.i32(wire.PING)))

    async def pieces(self, total: int) -> AsyncIterator[tuple[int, int]]:
        """Yields the start and the size of each piece of a frame, at the speed of the link."""
        for start in range(0, total, 64 << 10):
            size = min(64 << 10, total - start)
            yield start, size
            if self.bytes_per_s:
                await asyncio.sleep(size / self.bytes_per_s)

    async def receive(self) -> bytes:
        """Reads a frame, and returns its first piece."""
        first = b""
        # A stock client disconnects after two thirds of its session timeout without a response.
        async with asyncio.timeout(min(SILENCE_S, self.crowd.session_ms / 1500)):
            length = int.from_bytes(await self.reader.readexactly(4))
            async for _, size in self.pieces(length):
                piece = await self.reader.readexactly(size)
                first = first or piece
        return first

    async def call(self, requests: list[tuple[int, bytes]]) -> None:
        async def send() -> None:
            self.is_sending = True
            for xid, (op, record) in enumerate(requests, 1):
                header = wire.i32(8 + len(record)) + wire.i32(xid) + wire.i32(op)
                async for start, size in self.pieces(len(record)):
                    self.writer.write((b"" if start else header) + record[start : start + size])
                    await self.writer.drain()
            self.is_sending = False

        async def check() -> None:
            for xid, (op, _) in enumerate(requests, 1):
                while (frame := await self.receive()).startswith((EVENT_XID, PING_XID)):
                    if frame.startswith(EVENT_XID):
                        self.events.append(wire.Reader(frame[24:]).string())
                reply = wire.Reader(frame)
                answered, _, code = reply.i32(), reply.i64(), reply.i32()
                if (answered, code) != (xid, wire.OK):
                    raise NotServed(f"error {code} for opcode {op}")
                if op == wire.MULTI and reply.i32() == -1:
                    raise NotServed("a multi has failed")

        await asyncio.gather(send(), check())

    async def create(self, paths: Iterable[str], data: bytes = b"") -> None:
        # Encoding every field of every operation would take longer than the server does.
        before, after = wire.multi_record((wire.CREATE, wire.create_record("/path", data))).split(wire.string("/path"))
        after = after.removesuffix(wire.multi_end())
        ops = (before + len(path).to_bytes(4) + path.encode() + after for path in paths)

        multis = ((wire.MULTI, b"".join(batch) + wire.multi_end()) for batch in batches(ops, NODES_PER_MULTI))
        for requests in batches(multis, MULTIS_IN_FLIGHT):
            await self.call(requests)

    def watch_counts(self) -> dict[str, int]:
        return {"all": self.crowd.shared_watches, str(self.number): self.crowd.private_watches}

    def watched(self, most: int) -> Iterator[str]:
        for owner, count in self.watch_counts().items():
            yield from watched_paths(owner, range(min(count, most)))

    async def set_watches(self) -> None:
        for owner, count in self.watch_counts().items():
            for start in range(0, count, BATCH):
                await self.call([(wire.SET_WATCHES, watches_record(owner, range(start, min(start + BATCH, count))))])

    async def transfer(self, writes: list[bytes]) -> None:
        node = self.number % VALUES
        read = (wire.GET_DATA, wire.path_watch(f"/value-{node}"))
        self.bytes_per_s = self.crowd.link_bytes_per_s
        await self.call([read] * self.crowd.reads + [(wire.SET_DATA, writes[node])] * self.crowd.writes)
        self.bytes_per_s = 0

    async def renew_fired_watches(self) -> None:
        await self.call([(wire.SYNC, wire.string("/"))])
        await self.call([(wire.EXISTS, wire.path_watch(path, True)) for path in self.watched(FIRED)])
        if sorted(self.events) != sorted(self.watched(FIRED)):
            raise NotServed("a watch has not fired exactly once")


async def drive(crowd: Crowd, staying: servers.Server, failing: servers.Server) -> None:
    async def join(clients: list[Client], server: servers.Server) -> None:
        for some in batches(clients, AT_ONCE):
            await asyncio.gather(*(client.connect(server.port, cleanup) for client in some))
            await asyncio.gather(*(client.set_watches() for client in some))

    with contextlib.ExitStack() as cleanup:
        owner = Client(Crowd(), 0)
        await owner.connect(staying.port, cleanup)
        value = random.randbytes(crowd.value_bytes)
        await owner.call([(wire.CREATE, wire.create_record(f"/value-{node}", value)) for node in range(VALUES)])
        await owner.call([(wire.CREATE, wire.create_record(path)) for path in ("/watched", "/nodes")])
        await owner.create(f"/nodes/{n}" for n in range(crowd.nodes // BATCH + 1))
        await owner.create((f"/nodes/{n // BATCH}/{n:010}" for n in range(crowd.nodes)), bytes(100))

        clients = [Client(crowd, number) for number in range(crowd.clients)]
        await join(clients[::2], failing)
        await join(clients[1::2], staying)
        if crowd.failover:
            failing.kill()
            await join(clients[::2], staying)

        writes = [wire.set_data_record(f"/value-{node}", value) for node in range(VALUES)]
        await asyncio.gather(*(client.transfer(writes) for client in clients))

        fired = {path for client in clients for path in client.watched(FIRED)}
        await owner.create(sorted(fired))
        await asyncio.gather(*(client.renew_fired_watches() for client in clients))
        watches = crowd.clients * (crowd.shared_watches + crowd.private_watches)
        if f"zk_watch_count\t{watches}\n" not in servers.four_letters(staying.port, b"mntr", SILENCE_S):
            raise NotServed("watches are missing")


async def burst(port: int, count: int, value_bytes: int) -> int:
    """Sends one write from each of `count` clients at the same time. Returns how many were served; the others lost their connection."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    write = wire.buffer(wire.i32(1) + wire.i32(wire.SET_DATA) + wire.set_data_record("/", bytes(value_bytes)))

    async def is_served(client: Client) -> bool:
        client.writer.write(write)
        try:
            return (await client.receive())[12:16] == wire.i32(wire.OK)
        except (ConnectionError, EOFError):
            return False

    with contextlib.ExitStack() as cleanup:
        clients = [Client(Crowd(), number) for number in range(count)]
        for some in batches(clients, AT_ONCE):
            await asyncio.gather(*(client.connect(port, cleanup) for client in some))
        return sum(await asyncio.gather(*map(is_served, clients)))


def is_heap_exhausted(server: servers.Server) -> bool:
    """Returns whether five full collections in a row have freed less than 2% of the heap. The JVM would go on for many minutes."""
    collections = re.findall(r"Pause Full .* (\d+)M->(\d+)M\((\d+)M\)", server.log())[-5:]
    # While the heap still grows, its collections may free nothing either.
    if len(collections) < 5 or int(collections[0][2]) < 0.95 * int(collections[-1][2]):
        return False

    return all(int(before) - int(after) < 0.02 * int(heap) for before, after, heap in collections)


async def drive_until_exhausted(crowd: Crowd, staying: servers.Server, failing: servers.Server) -> None:
    clients = asyncio.create_task(drive(crowd, staying, failing))
    while not clients.done():
        if staying.apache and is_heap_exhausted(staying):
            raise NotServed("the heap is exhausted")
        await asyncio.wait([clients], timeout=1)
    clients.result()


def failure_of(crowd: Crowd, memory_mib: int, *, apache: bool) -> str | None:
    """Runs the crowd on new servers, and returns what went wrong. Falconer must survive even a crowd that it cannot serve."""
    java_options = [f"-Xmx{memory_mib * 3 // 4}m", "-XX:+ExitOnOutOfMemoryError", "-Xlog:gc"]
    with contextlib.ExitStack() as cleanup:
        prefixes = [cleanup.enter_context(memory_cgroup(memory_mib)) for _ in range(3 if crowd.failover else 1)]
        if crowd.failover:
            ensemble = servers.Ensemble(3, SETTINGS, apache, java_options)
            cleanup.callback(ensemble.remove)
            for server, prefix in zip(ensemble.servers, prefixes, strict=True):
                server.prefix = prefix
            leader = ensemble.start().leader()
            staying, failing = (server for server in ensemble.servers if server is not leader)
        else:
            leader = staying = failing = servers.Server(SETTINGS, prefix=prefixes[0], apache=apache, java_options=java_options)
            cleanup.callback(leader.remove)
            leader.start()

        try:
            asyncio.run(drive_until_exhausted(crowd, staying, failing))
        except NotServed as error:
            failure = str(error)
        except TimeoutError:
            failure = "no response"
        except (ConnectionError, EOFError):
            failure = "a connection was lost"
        else:
            return None

        if not apache:
            for server in (staying, leader):
                assert servers.four_letters(server.port, b"ruok", SILENCE_S) == "imok", server.log()
        return failure


def watch_megabyte(connection, name):
    paths = [f"/{connection.hello.session}-{name}-{number}".ljust(930, "x") for number in range(1000)]
    connection.ok(wire.SET_WATCHES, wire.set_watches_record(0, exist=paths))
