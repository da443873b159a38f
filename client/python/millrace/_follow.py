"""The iterators of `follow`.

They are no generators, because an exception ends one of those. After a wait for a page has timed out or was cancelled,
the next loop over it would then end at once, as if the topic had ended.
"""

import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from types import TracebackType
from typing import Any

from ._errors import MillraceError
from ._threads import log
from ._types import Page
from ._waiter import LONG_POLL

Read = Callable[[str | None, int], Page]
"""Takes the cursor, and the seconds to wait."""


def read_through_outage(read: Read, cursor: str | None) -> Page:
    while True:
        try:
            # The first read does not wait: repeating it would move a start such as "end".
            return read(cursor, LONG_POLL if cursor else 0)
        except MillraceError as error:
            if not error.retriable:
                raise
            log.warning("retrying: %s", error)
            time.sleep(1)


class Pages(Iterator[Page]):
    def __init__(self, read: Callable[[str | None], Page], cursor: str | None) -> None:
        self._read = read
        self._cursor = cursor

    def __next__(self) -> Page:
        while True:
            page = self._read(self._cursor)
            self._cursor = page.cursor
            if page.messages:
                return page


class AsyncPages(AsyncGenerator[Page]):
    def __init__(self, read: Callable[[str | None], Awaitable[Page]], cursor: str | None) -> None:
        self._read = read
        self._cursor = cursor
        self._closed = False

    async def asend(self, value: None, /) -> Page:
        while not self._closed:
            page = await self._read(self._cursor)
            self._cursor = page.cursor
            if page.messages:
                return page
        raise StopAsyncIteration

    async def athrow(self, typ: Any, val: object = None, tb: TracebackType | None = None, /) -> Page:
        self._closed = True
        raise typ
