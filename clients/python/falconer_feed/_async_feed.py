"""A feed for asyncio, which a background thread reads on demand."""

import asyncio
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Self

from ._events import Event, FeedError
from ._feed import Feed

Operation = Callable[[], Event | None]


class AsyncFeed:
    """An asynchronous iterator over the events of `feed`, which it takes over.

    Waiting for an event can be cancelled, for example by a timeout. The next wait then returns that event.
    """

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._position = feed.position
        self._read: asyncio.Future[Event | None] | None = None
        self._is_waiting = False
        self._is_closed = False
        self._operations: queue.SimpleQueue[tuple[Operation, Future[Event | None]] | None] = queue.SimpleQueue()
        # Not an executor, whose threads would keep the interpreter from exiting while the feed is idle.
        threading.Thread(target=self._run, name="falconer-feed", daemon=True).start()

    @property
    def position(self) -> str | None:
        """The position of the last event."""
        return self._position

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if self._is_closed:
            raise StopAsyncIteration
        if self._is_waiting:
            raise RuntimeError("another task is already waiting for the next event")

        self._is_waiting = True
        try:
            if self._feed._checkpoint:
                await self.commit()
            if self._is_closed:
                raise StopAsyncIteration
            self._read = self._read or self._submit(lambda: next(self._feed, None))
            # Unlike awaiting the future, this leaves it running if the task is cancelled.
            await asyncio.wait([self._read])
        finally:
            self._is_waiting = False

        read, self._read = self._read, None
        if (event := read.result()) is None:
            raise StopAsyncIteration
        self._position = event.position
        return event

    async def commit(self) -> None:
        """See `Feed.commit`."""
        # The last event was committed before the read started. Another commit would save an event that has not been returned yet.
        if not self._read:
            await self._submit(self._feed.commit)

    async def restart(self) -> None:
        """See `Feed.restart`."""
        if self._read:
            raise RuntimeError("cannot restart: the event of an earlier wait is still outstanding")
        await self._submit(self._feed.restart)

    async def aclose(self) -> None:
        """Ends the iteration, also from another task. It does not commit."""
        self._is_closed = True
        self._operations.put(None)
        await asyncio.shield(asyncio.to_thread(self._feed.close))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _submit(self, operation: Operation) -> asyncio.Future[Event | None]:
        if self._is_closed:
            raise FeedError("the feed is closed")
        result: Future[Event | None] = Future()
        self._operations.put((operation, result))
        return asyncio.wrap_future(result)

    def _run(self) -> None:
        while submitted := self._operations.get():
            operation, result = submitted
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(operation())
                except Exception as error:
                    result.set_exception(error)
