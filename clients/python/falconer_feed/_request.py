"""The validated arguments of a feed, which both transports share."""

import re
import urllib.parse
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from ._credentials import Sasl
from ._events import Event, Kind

KIND_NUMBERS: dict[Kind, int] = {"created": 1, "deleted": 2, "data_changed": 3, "acl_changed": 5, "revoked": 6, "existing": 7}
POSITION = re.compile(r"[0-9a-f]{16}-[0-9a-f]{1,16}-[0-9a-f]{16}")
DEFAULT_PORTS = {"": 2181, "http": 80, "https": 443}


class Server(NamedTuple):
    """The scheme is empty for a client port."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_server(text: str) -> Server:
    url = urllib.parse.urlsplit(text if "://" in text else f"//{text}")
    if url.scheme not in DEFAULT_PORTS or not url.hostname or url.path.strip("/") or url.username or url.query:
        raise ValueError(f"invalid server {text!r}: expected HOST:PORT or http[s]://HOST:PORT. Only the last client port takes a chroot")
    return Server(url.scheme, url.hostname, url.port or DEFAULT_PORTS[url.scheme])


def parse_servers(servers: str | Iterable[str]) -> tuple[list[Server], str]:
    """Returns the distinct servers, and the chroot or an empty string."""
    texts = [text.strip() for text in (servers.split(",") if isinstance(servers, str) else servers)]
    if not texts:
        raise ValueError("the list of servers is empty")

    chroot = ""
    if "://" not in texts[-1]:
        texts[-1], slash, path = texts[-1].partition("/")
        chroot = (slash + path).rstrip("/")
    if "//" in chroot:
        raise ValueError(f"invalid chroot {chroot!r}: expected a path such as '/app'")
    return list(set(map(parse_server, texts))), chroot


def check_start(start: str | int) -> str | int:
    if not (0 <= start < 1 << 63 if isinstance(start, int) else start in ("now", "snapshot") or POSITION.fullmatch(start)):
        raise ValueError(f"invalid start {start!r}: expected 'now', 'snapshot', a position, or a zxid as an int")
    return start


@dataclass(frozen=True)
class Request:
    paths: list[str]
    recursive: bool
    kinds: list[Kind]
    data: bool
    previous: bool
    auth: tuple[str, str] | None = field(repr=False)
    timeout: float
    chroot: str
    sasl: Sasl | None

    def __post_init__(self) -> None:
        if not self.paths or not all(re.fullmatch(r"/|(/[^/]+)+", path) for path in self.paths):
            raise ValueError(f"invalid paths {self.paths}: expected one or more absolute paths, such as '/app'")
        if not set(self.kinds) <= KIND_NUMBERS.keys() - {"existing"}:
            raise ValueError(f"invalid kinds {self.kinds}: expected created, deleted, data_changed, acl_changed or revoked")
        if not 0 < self.timeout <= 86400:
            raise ValueError(f"invalid timeout {self.timeout}: expected a positive number of seconds, up to a day")

    @property
    def full_paths(self) -> list[str]:
        """The paths on the server."""
        return [(self.chroot + path).rstrip("/") or "/" for path in self.paths]

    def without_chroot(self, event: Event) -> Event:
        if not self.chroot:
            return event
        return replace(event, changes=[replace(change, path=change.path.removeprefix(self.chroot) or "/") for change in event.changes])
