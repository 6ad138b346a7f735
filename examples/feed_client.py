"""Reads the change feed over HTTP, and resumes it on the next server after a failure. Needs only the standard library."""

import base64
import http.client
import itertools
import json
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any, NamedTuple

# The server sends a comment every 10 s.
TIMEOUT_S = 30


class Change(NamedTuple):
    kind: str
    path: str
    data: bytes


class Event(NamedTuple):
    """The whole snapshot, the changes of one transaction, or progress without changes."""

    is_snapshot: bool
    position: str
    changes: list[Change]


class PositionLost(Exception):
    """The changes after the position are not available. Only a snapshot can bring the consumer up to date."""


def follow(urls: list[str], path: str, position: str | None) -> Iterator[Event]:
    """Yields every event after `position` once and in order. Without a position, starts with a snapshot."""
    query = urllib.parse.urlencode({"path": path, "from": "snapshot"}, quote_via=urllib.parse.quote)
    is_connected = True
    # Servers that no longer have the position. Another one may retain more history.
    rejecting: set[str] = set()
    for url in itertools.cycle(urls):
        failure = "the stream ended"
        request = urllib.request.Request(f"{url}/api/feed?{query}", headers={"Last-Event-ID": position} if position else {})
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
                for event in parse(response):
                    position, is_connected = event.position, True
                    rejecting.clear()
                    yield event
        except urllib.error.HTTPError as error:
            if error.code == 410:
                # Every other server has been tried since, and has rejected the position or is down.
                if url in rejecting:
                    raise PositionLost(json.load(error)["error"]) from None
                rejecting.add(url)
            elif error.code not in (429, 503):
                raise
            failure = str(error)
        except (OSError, http.client.HTTPException) as error:
            failure = str(error)
        if is_connected:
            print(f"disconnected, retrying: {url}: {failure}", file=sys.stderr)
        is_connected = False
        time.sleep(0.2)


def parse(lines: Iterator[bytes]) -> Iterator[Event]:
    """Parses server-sent events. An event or a snapshot that the connection cuts short is dropped."""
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
            nodes += map(change, data["nodes"])
        elif name == b"snapshot_end":
            yield Event(True, position, nodes)
        elif name in (b"changes", b"progress"):
            yield Event(False, position, [change(one) for one in data.get("changes", [])])


def change(fields: dict[str, Any]) -> Change:
    return Change(fields["kind"], fields["path"], base64.b64decode(fields["data"] or ""))
