"""The blocking client, which runs an AsyncClient on a thread."""

import asyncio
import functools
import os
import selectors
import threading
import weakref
from collections.abc import Callable, Coroutine, Iterator, Sequence
from ssl import SSLContext
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from ._client import AsyncClient
from ._types import Duration, Page
from ._worker import Handler

P = ParamSpec("P")
T = TypeVar("T")

# By process ID: a forked child inherits a loop, but not its thread.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


class _Loop(asyncio.SelectorEventLoop):
    """Looks closed to a forked child, so that aiohttp there neither shuts down nor reports the parent's connections."""

    def __init__(self) -> None:
        self._owner = os.getpid()
        # Unlike epoll, poll has no state that a child would share with its parent.
        super().__init__(getattr(selectors, "PollSelector", selectors.SelectSelector)())

    def is_closed(self) -> bool:
        return self._owner != os.getpid() or super().is_closed()

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        if self._owner == os.getpid():
            super().default_exception_handler(context)


def _loop() -> asyncio.AbstractEventLoop:
    if os.getpid() not in _loops:
        loop = _Loop()
        if _loops.setdefault(os.getpid(), loop) is loop:
            threading.Thread(target=loop.run_forever, name="millrace", daemon=True).start()
        else:
            loop.close()
    return _loops[os.getpid()]


def _run(coroutine: Coroutine[Any, Any, T]) -> T:
    future = asyncio.run_coroutine_threadsafe(coroutine, _loop())
    try:
        return future.result()
    finally:
        future.cancel()  # after KeyboardInterrupt


def _close(clients: dict[int, AsyncClient]) -> None:
    own = clients.pop(os.getpid(), None)
    if own:
        closed = asyncio.run_coroutine_threadsafe(own.close(), _loop())
        if threading.current_thread() is threading.main_thread():  # the collector may call this on the loop's thread
            closed.result()


def _blocking(
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["Client", P], T]:
    @functools.wraps(method)
    def call(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _run(method(self._client(), *args, **kwargs))

    return call


class Client:
    """Has the methods of AsyncClient, but blocks. Threads and forked processes can share it."""

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ssl: SSLContext | None = None,
        timeout: Duration = 30,
    ) -> None:
        self._new = functools.partial(AsyncClient, urls, token=token, ssl=ssl, timeout=timeout)
        self._new()  # checks the arguments
        self._clients: dict[int, AsyncClient] = {}  # by process ID
        weakref.finalize(self, _close, self._clients)

    def _client(self) -> AsyncClient:
        return self._clients.get(os.getpid()) or self._clients.setdefault(os.getpid(), self._new())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    close = _blocking(AsyncClient.close)
    publish = _blocking(AsyncClient.publish)
    ensure_queue = _blocking(AsyncClient.ensure_queue)
    ensure_schedule = _blocking(AsyncClient.ensure_schedule)
    read = _blocking(AsyncClient.read)
    status = _blocking(AsyncClient.status)
    wait = _blocking(AsyncClient.wait)
    request = _blocking(AsyncClient.request)

    def follow(
        self, topic: str, *, cursor: str | None = None, start: str = "start", limit: int = 100
    ) -> Iterator[Page]:
        """Yields pages of messages as they arrive, and outlasts outages."""
        pages = self._client().follow(topic, cursor=cursor, start=start, limit=limit)

        async def next_page() -> Page:
            return await anext(pages)

        while True:
            yield _run(next_page())

    def work(
        self,
        topic: str,
        queue: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        drain_timeout: Duration = 30,
        extend_for: Duration = 600,
        create: bool = True,
        name: str | None = None,
        stop: threading.Event | None = None,
    ) -> None:
        """Runs jobs until `stop` is set, or without it until SIGTERM or SIGINT, and then drains."""
        stopped = asyncio.Event()

        def poll(event: threading.Event) -> None:
            if event.is_set():
                stopped.set()
            else:
                asyncio.get_running_loop().call_later(0.05, poll, event)

        async def run() -> None:
            if stop:
                poll(stop)
            async with self._new() as client:
                await client.work(
                    topic,
                    queue,
                    handler,
                    concurrency=concurrency,
                    drain_timeout=drain_timeout,
                    extend_for=extend_for,
                    create=create,
                    name=name,
                    stop=stopped if stop else None,
                )

        asyncio.run(run())  # on a loop of its own, so that handlers can call this client
