"""A client for Falconer's change feed. `Feed` delivers the changes, and `Cache` keeps a copy of the nodes."""

from ._cache import Cache
from ._events import Change, Event, FeedError, Kind, Node, PositionLost, Rejected, Stat, Unreachable
from ._feed import Feed

__all__ = ["Cache", "Change", "Event", "Feed", "FeedError", "Kind", "Node", "PositionLost", "Rejected", "Stat", "Unreachable"]
