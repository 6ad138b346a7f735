"""A client for Falconer's change feed. `Feed` and `AsyncFeed` deliver the changes, and `Cache` keeps a copy of the nodes."""

from ._async_feed import AsyncFeed
from ._cache import Cache
from ._credentials import tls_from_environment
from ._events import Change, Event, FeedError, Kind, Node, PositionLost, Rejected, Stat, Unreachable
from ._feed import Feed

__all__ = [
    "AsyncFeed",
    "Cache",
    "Change",
    "Event",
    "Feed",
    "FeedError",
    "Kind",
    "Node",
    "PositionLost",
    "Rejected",
    "Stat",
    "Unreachable",
    "tls_from_environment",
]
