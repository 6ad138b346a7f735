"""Reads the feed on a client port, in a ZooKeeper session that lasts as long as the connection."""

import contextlib
import io
import socket
import struct
import time
from collections.abc import Generator, Iterator
from typing import Any

from ._events import Change, Event, Node, PositionLost, Rejected, Stat
from ._identities import IdentityRecord
from ._request import KIND_NUMBERS, Request, Server

PING, CLOSE_SESSION, AUTH, SASL, WHO_AM_I, FEED_SELECT = 11, -11, 100, 102, 107, 2023
PING_XID, AUTH_XID, FEED_XID, SASL_XID, WHO_AM_I_XID = -2, -4, -32, 3, 4
SNAPSHOT, CHANGES = 1, 2
KINDS = {number: kind for kind, number in KIND_NUMBERS.items()}
LOST = {1: "too_old", 2: "restored", 3: "other_ensemble", 4: "not_in_history"}
REJECTIONS = {
    -1: "the server has reached its limit on watches",
    -6: "the feed is disabled, or the server is too old for this request",
    -8: "a path is invalid, or there are more than 64 paths or 4096 bytes of them",
    -102: "the node's ACL denies read access",
    -115: "authentication failed",
    -124: "the server requires authentication, and the credentials are missing or wrong",
}


def encode_string(text: str) -> bytes:
    encoded = text.encode()
    return struct.pack(">i", len(encoded)) + encoded


def encode_start(request: Request, start: str | int) -> bytes:
    if isinstance(start, int):
        kind, position = 2, [0, start, 0]
    elif start in ("now", "snapshot"):
        kind, position = int(start == "snapshot"), [0, 0, 0]
    else:
        kind, position = 3, [int(part, 16) for part in start.split("-")]
    first, *more = map(encode_string, request.full_paths)
    record = first + struct.pack(">?B3Qii", request.recursive, kind, *position, 0, 0)
    filters = struct.pack(">i??", sum({1 << KIND_NUMBERS[kind] for kind in request.kinds}), not request.data, request.previous)
    return struct.pack(">ii", 1, FEED_SELECT) + record + struct.pack(">i", len(more)) + b"".join(more) + filters


class Frame(io.BytesIO):
    def unpack(self, layout: str) -> tuple[Any, ...]:
        return struct.unpack(layout, self.read(struct.calcsize(layout)))

    def buffer(self) -> bytes | None:
        (size,) = self.unpack(">i")
        return None if size < 0 else self.read(size)

    def changes(self, is_snapshot: bool) -> Iterator[Change]:
        previous = None
        for _ in range(*self.unpack(">i")):
            kind, path = KINDS[self.unpack("B")[0]], (self.buffer() or b"").decode()
            node = None if kind in ("deleted", "revoked") else Node(self.buffer(), Stat(*self.unpack(">4q3iq2iq")))
            if kind == "existing" and not is_snapshot:
                previous = node
            else:
                yield Change(kind, path, node.data if node else None, node.stat if node else None, previous)
                previous = None


class Session:
    def __init__(self, sock: socket.socket, timeout: float) -> None:
        self.sock, self.timeout, self.input = sock, timeout, bytearray()
        self.next_ping = float("inf")
        self.send(struct.pack(">iqiqi16s?", 0, 0, int(timeout * 1000), 0, 16, b"", False))
        _, granted_ms = self.receive().unpack(">ii")
        if granted_ms <= 0:
            raise ConnectionError("the server granted no session")
        self.timeout = min(timeout, granted_ms / 1000)
        sock.settimeout(self.timeout / 6)

    def authenticate(self, server: Server, request: Request) -> None:
        if request.sasl:
            request.sasl.authenticate(server.host, self.exchange_tokens)
        if request.auth:
            self.send(struct.pack(">3i", AUTH_XID, AUTH, 0) + encode_string("digest") + encode_string(":".join(request.auth)))
        # A server that requires authentication rejects an earlier ping.
        self.next_ping = time.monotonic() + self.timeout / 3

    def verified_identities(self) -> set[str]:
        self.send(struct.pack(">ii", WHO_AM_I_XID, WHO_AM_I))
        response = self.receive_message(WHO_AM_I_XID)
        pairs = [(response.buffer() or b"", response.buffer() or b"") for _ in range(*response.unpack(">i"))]
        return {f"{scheme.decode()}:{name.decode()}" for scheme, name in pairs if scheme in (b"sasl", b"x509")}

    def exchange_tokens(self, token: bytes) -> bytes | None:
        self.send(struct.pack(">3i", SASL_XID, SASL, len(token)) + token)
        return self.receive_message(SASL_XID).buffer()

    def send(self, record: bytes) -> None:
        self.sock.sendall(struct.pack(">i", len(record)) + record)

    def ping_if_due(self) -> None:
        if time.monotonic() >= self.next_ping:
            self.send(struct.pack(">ii", PING_XID, PING))
            self.next_ping = time.monotonic() + self.timeout / 3

    def receive(self) -> Frame:
        deadline = time.monotonic() + self.timeout
        while len(self.input) < (end := 4 + int.from_bytes(self.input[:4])):
            if time.monotonic() >= deadline:
                raise TimeoutError("the server does not respond")
            self.ping_if_due()
            with contextlib.suppress(TimeoutError):
                if not (received := self.sock.recv(1 << 16)):
                    raise ConnectionError("the server closed the connection")
                self.input += received
                deadline = time.monotonic() + self.timeout
        frame = Frame(self.input[4:end])
        del self.input[:end]
        return frame

    def receive_message(self, wanted_xid: int) -> Frame:
        while True:
            frame = self.receive()
            xid, _, code = frame.unpack(">iqi")
            if code:
                raise Rejected(REJECTIONS[code]) if code in REJECTIONS else ConnectionError(f"the server responded with error {code}")
            if xid == wanted_xid:
                return frame


def decode_events(session: Session, expects_snapshot: bool) -> Iterator[Event]:
    nodes: list[Change] = []
    while True:
        message = session.receive_message(FEED_XID)
        (kind,) = message.unpack("B")
        if kind == SNAPSHOT:
            message.unpack(">q")
            nodes += message.changes(is_snapshot=True)
        elif kind == CHANGES:
            cluster, end_zxid, end_chain, groups = message.unpack(">3Qi")
            zxid = None
            for _ in range(groups):
                zxid, chain, time_ms = message.unpack(">2Qq")
                yield Event(f"{cluster:016x}-{zxid:x}-{chain:016x}", list(message.changes(is_snapshot=False)), time_ms=time_ms)
            if zxid != end_zxid:
                yield Event(f"{cluster:016x}-{end_zxid:x}-{end_chain:016x}", nodes, expects_snapshot)
                nodes, expects_snapshot = [], False
        else:
            (number,) = message.unpack("B")
            raise PositionLost(LOST[number]) if number in LOST else ConnectionError(f"the server ended the feed with error {number}")


def read_events(
    sock: socket.socket, server: Server, request: Request, start: str | int, identities: IdentityRecord | None
) -> Generator[Event]:
    try:
        session = Session(sock, request.timeout)
        try:
            session.authenticate(server, request)
            if identities:
                identities.check_and_record(session.verified_identities())
            session.send(encode_start(request, start))
            for event in decode_events(session, start == "snapshot"):
                yield event
                session.ping_if_due()
        finally:
            with contextlib.suppress(OSError):
                session.send(struct.pack(">ii", 2, CLOSE_SESSION))
    except (struct.error, KeyError, UnicodeDecodeError) as error:
        raise ConnectionError(f"the server sent a malformed message: {error!r}") from error
