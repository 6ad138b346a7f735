"""Clients that send their requests in rounds. The server then sees the same input in each loop iteration, however busy the machine is."""

import contextlib
import http.client
import itertools
import os
import signal
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Any

import servers
from setups import LOGIN, Deployment, buffer

# An opcode and its record.
Request = tuple[int, bytes]

CREATE, DELETE, EXISTS, GET_DATA, SET_DATA, GET_CHILDREN, CHECK, MULTI = 1, 2, 3, 4, 5, 8, 13, 14
AUTH, GET_EPHEMERALS, FEED, CLOSE_SESSION = 100, 103, 2020, -11
EPHEMERAL_SEQUENTIAL = 3
ANY_VERSION = struct.pack(">i", -1)
NO_WATCH = b"\0"
SMALL_BYTES, LARGE_BYTES = 100, 64 << 10
# Enough nodes for the server to prefetch them.
SMALL_NODES, LARGE_NODES = 2000, 20
TIMEOUT_S = 120
# Recursive, from now, with more credit than a row needs, and without progress messages.
FEED_OPTIONS = struct.pack(">?b24xii", True, 0, 1 << 30, 0)
QUOTA_LIMITS = b"count=-1,bytes=-1=;byteHardLimit=1000000000;countHardLimit=1000000"


def node(parent: str, number: int) -> bytes:
    return buffer(f"/application/{parent}/node-{number:010}".encode())


def create(path: bytes, data: bytes = bytes(SMALL_BYTES), flags: int = 0, acl: bytes = servers.OPEN_ACL) -> Request:
    return CREATE, path + buffer(data) + acl + struct.pack(">i", flags)


def set_data(path: bytes, data_bytes: int = SMALL_BYTES) -> Request:
    return SET_DATA, path + buffer(bytes(data_bytes)) + ANY_VERSION


def multi_of_four(number: int) -> Request:
    key, temporary = node("keys", number % SMALL_NODES), node("multi", number)
    steps = [(CHECK, key + ANY_VERSION), create(temporary), set_data(key), (DELETE, temporary + ANY_VERSION)]
    records = [struct.pack(">i?i", opcode, False, -1) + record for opcode, record in steps]
    return MULTI, b"".join(records) + struct.pack(">i?i", -1, True, -1)


# Each function makes the request with that number. `delete` removes the nodes of `create`.
REQUESTS: dict[str, Callable[[int], Request]] = {
    "get": lambda number: (GET_DATA, node("keys", number % SMALL_NODES) + NO_WATCH),
    "exists": lambda number: (EXISTS, node("keys", number % SMALL_NODES) + NO_WATCH),
    "children": lambda _: (GET_CHILDREN, buffer(b"/application/ten") + NO_WATCH),
    "set": lambda number: set_data(node("keys", 7 * number % SMALL_NODES)),
    "create": lambda number: create(node("created", number)),
    "delete": lambda number: (DELETE, node("created", number) + ANY_VERSION),
    "multi": multi_of_four,
    "lock": lambda _: create(buffer(b"/application/locks/lock-"), flags=EPHEMERAL_SEQUENTIAL),
    "large-get": lambda number: (GET_DATA, node("large", number % LARGE_NODES) + NO_WATCH),
    "large-set": lambda number: set_data(node("large", number % LARGE_NODES), LARGE_BYTES),
    # A set that changes the size of its node.
    "resize": lambda number: set_data(node("keys", number % SMALL_NODES), SMALL_BYTES - 1 + number // SMALL_NODES % 2),
    # None of the nodes of `lock` has this prefix.
    "ephemerals": lambda _: (GET_EPHEMERALS, buffer(b"/other")),
}


class Clients(contextlib.ExitStack):
    """Sessions on one server of the module `servers`."""

    def __init__(self, server: Any, count: int, deployment: Deployment) -> None:
        super().__init__()
        self.server, self.deployment, self.setup = server, deployment, deployment.setup
        self.tls = deployment.client_tls()
        self.sessions = [self.enter_context(self.connect()) for _ in range(count + self.setup.idle_sessions)]
        self.consumer: Any = None
        self.feed: http.client.HTTPResponse | None = None

        requests = REQUESTS | {"create": lambda number: create(node("created", number), acl=self.setup.acl)}
        self.unsent = {name: map(make, itertools.count()) for name, make in requests.items()}
        # Each of these uses a connection of its own.
        self.visits: dict[str, Callable[[], None]] = {
            "session": self.open_and_close_session,
            "srvr": lambda: self.four_letters(b"srvr"),
            "mntr": lambda: self.four_letters(b"mntr"),
            "metrics": lambda: self.fetch("/metrics"),
            "search": lambda: self.fetch("/api/search?path=/application/ten&text=node"),
            "size": lambda: self.fetch("/api/size?path=/application/keys"),
        }

    def connect(self) -> Any:
        session = servers.Client(self.deployment.tls_port if self.tls else self.server.port, TIMEOUT_S, 40_000, self.tls)
        if self.setup.has_login and session.call(AUTH, bytes(4) + buffer(b"digest") + buffer(LOGIN)) != 0:
            raise RuntimeError("the login has failed")
        return session

    def create_tree(self) -> None:
        acl = self.setup.acl
        for parent in "", "/keys", "/ten", "/large", "/created", "/multi", "/locks":
            self.exchange([[create(buffer(f"/application{parent}".encode()), acl=acl)]])

        self.exchange([[create(node("keys", number), acl=acl) for number in range(SMALL_NODES)]])
        self.exchange([[create(node("ten", number), acl=acl) for number in range(10)]])
        self.exchange([[create(node("large", number), bytes(LARGE_BYTES), acl=acl) for number in range(LARGE_NODES)]])

        if self.setup.has_quota:
            for name, data in (b"", b""), (b"/zookeeper_limits", QUOTA_LIMITS), (b"/zookeeper_stats", b""):
                self.exchange([[create(buffer(b"/zookeeper/quota/application" + name), data)]])
        if self.setup.has_feed:
            self.consumer = self.enter_context(self.connect())
            if self.consumer.call(FEED, buffer(b"/application") + FEED_OPTIONS) != 0:
                raise RuntimeError("the feed has not started")
        if self.setup.has_http_feed:
            self.feed = self.enter_context(self.http_get("/api/feed?path=/application"))

    def warm_up(self) -> None:
        """An idle server samples every request for its operators. This load makes it sample as few as a busy one does."""
        for _ in range(50):
            self.run_round("set", 1, 500)

    def run_round(self, request: str, connections: int, outstanding: int) -> None:
        if request in self.visits:
            self.visits[request]()
            return

        self.exchange([list(itertools.islice(self.unsent[request], outstanding)) for _ in range(connections)])
        if self.consumer:
            changes = 0
            while changes < connections * outstanding:
                changes += self.consumer.reply().count(b"/application/")
        if self.feed:
            events = (line for line in self.feed if line == b"event: changes\n")
            for _ in range(connections * outstanding):
                next(events)

    def open_and_close_session(self) -> None:
        with self.connect() as session:
            if session.call(CLOSE_SESSION, b"") != 0:
                raise RuntimeError("closeSession has failed")

    def four_letters(self, word: bytes) -> None:
        with socket.create_connection(("127.0.0.1", self.server.port), TIMEOUT_S) as sock, sock.makefile("rb") as response:
            sock.sendall(word)
            if b"version" not in response.read():
                raise RuntimeError(f"{word!r} has failed")

    def fetch(self, target: str) -> None:
        with self.http_get(target) as response:
            response.read()

    def http_get(self, target: str) -> http.client.HTTPResponse:
        connection = self.enter_context(contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.deployment.admin_port, TIMEOUT_S)))
        connection.request("GET", target, headers={"Connection": "close"})
        response = connection.getresponse()
        if response.status != http.client.OK:
            raise RuntimeError(f"{target} has failed: {response.read()!r}")
        return response

    def exchange(self, requests_by_session: list[list[Request]]) -> None:
        """Sends all requests, and then checks all responses."""
        work = list(zip(self.sessions, requests_by_session, strict=False))

        with self.server_stopped() if len(work) > 1 else contextlib.nullcontext():
            for session, requests in work:
                session.sock.sendall(b"".join(buffer(struct.pack(">ii", 1, opcode) + record) for opcode, record in requests))

        for session, requests in work:
            for opcode, _ in requests:
                response = session.reply()
                # A failed multi reports its error in the type of its first result.
                if response[12:16] != bytes(4) or (opcode == MULTI and response[16:20] == ANY_VERSION):
                    raise RuntimeError(f"a request with opcode {opcode} has failed: {response[:32].hex()}")

    @contextlib.contextmanager
    def server_stopped(self) -> Iterator[None]:
        """Makes the requests of all connections arrive in one loop iteration."""
        os.kill(self.server.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.server.process.pid, signal.SIGCONT)
