"""Clients that send their requests in rounds. The server then sees the same input in each loop iteration, however busy the machine is."""

import contextlib
import itertools
import os
import signal
import struct
from collections.abc import Callable, Iterator
from typing import Any

import servers

# An opcode and its record.
Request = tuple[int, bytes]

CREATE, DELETE, EXISTS, GET_DATA, SET_DATA, GET_CHILDREN, CHECK, MULTI = 1, 2, 3, 4, 5, 8, 13, 14
EPHEMERAL_SEQUENTIAL = 3
ANY_VERSION = struct.pack(">i", -1)
NO_WATCH = b"\0"
SMALL_BYTES, LARGE_BYTES = 100, 64 << 10
# Enough nodes for the server to prefetch them.
SMALL_NODES, LARGE_NODES = 2000, 20
TIMEOUT_S = 120


def buffer(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def node(parent: str, number: int) -> bytes:
    return buffer(f"/application/{parent}/node-{number:010}".encode())


def create(path: bytes, data_bytes: int = SMALL_BYTES, flags: int = 0) -> Request:
    return CREATE, path + buffer(bytes(data_bytes)) + servers.OPEN_ACL + struct.pack(">i", flags)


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
}


class Clients(contextlib.ExitStack):
    """Sessions on one server of the module `servers`."""

    def __init__(self, server: Any, count: int) -> None:
        super().__init__()
        self.pid = server.process.pid
        self.sessions = [self.enter_context(servers.Client(server.port, TIMEOUT_S, 40_000)) for _ in range(count)]
        self.unsent = {name: map(make, itertools.count()) for name, make in REQUESTS.items()}

    def create_tree(self) -> None:
        for parent in "", "/keys", "/ten", "/large", "/created", "/multi", "/locks":
            self.exchange([[create(buffer(f"/application{parent}".encode()))]])

        self.exchange([[create(node("keys", number)) for number in range(SMALL_NODES)]])
        self.exchange([[create(node("ten", number)) for number in range(10)]])
        self.exchange([[create(node("large", number), LARGE_BYTES) for number in range(LARGE_NODES)]])

    def warm_up(self) -> None:
        """An idle server samples every request for its operators. This load makes it sample as few as a busy one does."""
        for _ in range(50):
            self.run_round("set", 1, 500)

    def run_round(self, request: str, connections: int, outstanding: int) -> None:
        self.exchange([list(itertools.islice(self.unsent[request], outstanding)) for _ in range(connections)])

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
        os.kill(self.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.pid, signal.SIGCONT)
