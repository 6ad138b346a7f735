"""What a feed delivers, and how it fails."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

Kind = Literal["created", "deleted", "data_changed", "acl_changed", "revoked", "existing"]


class Stat(NamedTuple):
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    num_children: int
    pzxid: int


class Node(NamedTuple):
    data: bytes | None
    stat: Stat


@dataclass(frozen=True, slots=True)
class Change:
    """`deleted` and `revoked` have neither data nor Stat, and stand for the descendants too, except for other paths of the feed."""

    kind: Kind
    path: str
    data: bytes | None = None
    stat: Stat | None = None
    previous: Node | None = None


@dataclass(frozen=True, slots=True)
class Event:
    """The whole snapshot, the changes of one transaction, or progress without changes. Only a transaction has a time."""

    position: str
    changes: list[Change]
    is_snapshot: bool = False
    time_ms: int | None = None

    @property
    def zxid(self) -> int:
        return int(self.position.split("-")[1], 16)


class FeedError(Exception):
    """The feed cannot start or continue."""


class Unreachable(FeedError):
    """No server accepted the first connection."""


class Rejected(FeedError):
    """The credentials, a certificate or an ACL do not allow the feed, or the servers do not offer it."""


class PositionLost(FeedError):
    """The changes after the position are not available. Only a snapshot can bring the consumer up to date."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        text = f"the position is lost ({self.reason}); start again with a snapshot"
        if self.reason == "too_old":
            text += ". From a bare zxid, changes older than the maximum session timeout need operator rights or feed.open_history=true"
        return text
