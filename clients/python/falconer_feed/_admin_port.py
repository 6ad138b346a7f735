"""Reads the feed on an admin port, as server-sent events."""

import base64
import http.client
import json
import socket
import urllib.parse
from collections.abc import Generator, Iterable, Iterator
from typing import Any

from ._events import Change, Event, Node, PositionLost, Rejected, Stat
from ._request import Request, Server

# An idle stream carries a comment at this interval.
KEEP_ALIVE_S = 10


def decode_node(fields: dict[str, Any]) -> Node:
    owner = int.from_bytes(int(fields["stat"]["ephemeral_owner"], 16).to_bytes(8), signed=True)
    stat = Stat(*(owner if name == "ephemeral_owner" else fields["stat"][name] for name in Stat._fields))
    return Node(None if fields["data"] is None else base64.b64decode(fields["data"]), stat)


def decode_change(fields: dict[str, Any]) -> Change:
    data, stat = decode_node(fields) if fields["stat"] else (None, None)
    return Change(fields["kind"], fields["path"], data, stat, decode_node(fields["previous"]) if "previous" in fields else None)


def decode_events(lines: Iterable[bytes]) -> Iterator[Event]:
    """An event or a snapshot that the connection cuts short is dropped."""
    fields: dict[bytes, bytes] = {}
    nodes: list[Change] = []
    for line in lines:
        if line != b"\n":
            name, _, value = line.partition(b": ")
            fields[name] = value.strip()
            continue
        name, data, position = fields.get(b"event", b""), json.loads(fields.get(b"data", b"{}")), fields.get(b"id", b"").decode()
        fields = {}
        if name == b"snapshot_nodes":
            nodes += map(decode_change, data["nodes"])
        elif name == b"snapshot_end":
            yield Event(position, nodes, is_snapshot=True)
            nodes = []
        elif name in (b"changes", b"progress"):
            yield Event(position, [decode_change(change) for change in data.get("changes", [])], time_ms=data.get("time_ms"))
        elif name == b"end":
            raise PositionLost(data["reason"])


def read_events(sock: socket.socket, server: Server, request: Request, start: str | int) -> Generator[Event]:
    parameters = [("path", path) for path in request.full_paths]
    parameters += [("from", hex(start) if isinstance(start, int) else start), ("kinds", ",".join(request.kinds))]
    parameters += [(name, json.dumps(bool(getattr(request, name)))) for name in ("recursive", "data", "previous")]
    headers = {"Authorization": request.sasl.authorization()} if request.sasl else {}
    if request.auth:
        headers["Authorization"] = b"Basic " + base64.b64encode(":".join(request.auth).encode())
    connection = http.client.HTTPConnection(server.host, server.port)
    connection.sock = sock
    try:
        connection.request("GET", "/api/feed?" + urllib.parse.urlencode(parameters, quote_via=urllib.parse.quote), headers=headers)
        with connection.getresponse() as response:
            if response.status == 410:
                raise PositionLost(json.load(response)["reason"])
            if response.status != 200:
                failure = ConnectionError if response.status == 429 or response.status >= 500 else Rejected
                raise failure(f"HTTP {response.status}: {response.read(1000).decode(errors='replace').strip()}")
            if not response.getheader("Falconer-Feed-Version"):
                raise Rejected("the server is too old for this client")
            # `http.client` hands the socket to a response that ends the connection, after which the timeout stays as it is.
            if connection.sock:
                sock.settimeout(KEEP_ALIVE_S + request.timeout)
            yield from decode_events(response)
    except (http.client.HTTPException, json.JSONDecodeError, KeyError) as error:
        raise ConnectionError(f"the response is incomplete or malformed: {error!r}") from error
    raise ConnectionError("the server ended the stream")
