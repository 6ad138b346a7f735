"""A copy of the nodes of a feed, which a background thread keeps up to date."""

import threading
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Self

from ._events import Change, Event, FeedError, Node, PositionLost
from ._feed import Feed, log


def parent_of(path: str) -> str:
    return path.rpartition("/")[0] or "/"


class Cache(Mapping[str, Node]):
    """Maps paths to nodes. It takes over `feed`, and is filled when the constructor returns. Any thread may read it.

    Transactions are applied atomically. The cache reloads if its position is lost. After any other error it stops, and reads raise
    that error. `on_change` runs on the background thread after each snapshot and transaction.
    """

    def __init__(self, feed: Feed, on_change: Callable[[Cache, Event], object] | None = None) -> None:
        if feed._request.kinds or feed._checkpoint:
            raise ValueError("a cache needs a feed without kinds and without a checkpoint")
        self._feed, self._on_change = feed, on_change
        self._nodes: dict[str, Node] = {}
        self._children: dict[str, set[str]] = {}
        self._zxid = -1
        self._error: BaseException | None = None
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="falconer-cache", daemon=True)
        feed.restart()
        self._thread.start()
        try:
            self.wait_for(lambda: self._zxid >= 0)
        except BaseException:
            self.close()
            raise

    @property
    def zxid(self) -> int:
        """The cache has every change up to this zxid."""
        return self._zxid

    @property
    def is_connected(self) -> bool:
        """False while the cache may be out of date, because no server delivers the feed."""
        return self._feed.server is not None

    def __getitem__(self, path: str) -> Node:
        with self._changed:
            return self._checked_nodes()[path]

    def __len__(self) -> int:
        with self._changed:
            return len(self._checked_nodes())

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def items(self) -> ItemsView[str, Node]:
        return self.copy().items()

    def values(self) -> ValuesView[Node]:
        return self.copy().values()

    def copy(self) -> dict[str, Node]:
        """Returns all nodes as of one zxid."""
        with self._changed:
            return self._checked_nodes().copy()

    def wait_for(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Waits until `condition`, which sees an unchanging cache, is true. Returns False after `timeout` seconds."""
        with self._changed:
            is_met = self._changed.wait_for(lambda: self._error or condition(), timeout)
            self._checked_nodes()
            return bool(is_met)

    def close(self) -> None:
        self._feed.close()
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _checked_nodes(self) -> dict[str, Node]:
        if self._error:
            raise self._error.with_traceback(None)
        return self._nodes

    def _run(self) -> None:
        failure: BaseException = FeedError("the cache is closed")
        try:
            while reason := self._follow():
                log.warning("reloading the cache: %s", reason)
                self._feed.restart()
        except BaseException as error:
            log.error("the cache has stopped: %s", error, exc_info=not isinstance(error, FeedError))
            failure = error
        self._feed.close()
        with self._changed:
            self._error, self._nodes, self._children = failure, {}, {}
            self._changed.notify_all()

    def _follow(self) -> str | None:
        """Returns the reason for a reload, or None once the feed is closed."""
        try:
            for event in self._feed:
                if any(map(self._reveals_descendants, event.changes)):
                    return "a subtree has become readable"
                self._apply(event)
                if self._on_change and (event.is_snapshot or event.changes):
                    self._on_change(self, event)
        except PositionLost as error:
            return error.reason
        return None

    def _reveals_descendants(self, change: Change) -> bool:
        return change.kind == "acl_changed" and change.path not in self._nodes and bool(change.stat and change.stat.num_children)

    def _apply(self, event: Event) -> None:
        with self._changed:
            if event.is_snapshot:
                self._nodes, self._children = {}, {}
            for change in event.changes:
                if change.stat:
                    self._store(change.path, Node(change.data, change.stat))
                else:
                    self._remove(change.path)
            self._zxid = event.zxid
            self._changed.notify_all()

    def _store(self, path: str, node: Node) -> None:
        request, parent = self._feed._request, parent_of(path)
        # A path of the feed has its own changes, whether or not its parent is readable.
        if path not in request.paths:
            # The parent has become readable only after this change, which leads to a reload.
            if parent not in self._nodes:
                return
            self._children.setdefault(parent, set()).add(path)
        self._nodes[path] = node

    def _remove(self, top: str) -> None:
        self._children.get(parent_of(top), set()).discard(top)
        pending = [top]
        while pending:
            path = pending.pop()
            self._nodes.pop(path, None)
            pending += self._children.pop(path, ())
