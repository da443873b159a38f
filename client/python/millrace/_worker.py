"""The worker: receives jobs, keeps their leases, and settles them."""

import asyncio
import contextlib
import contextvars
import inspect
import os
import signal
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from ._errors import Dead, MillraceError, Release, RetryIn, Snooze
from ._http import Request, Transport, backoff, log
from ._types import Fields, Job, encode_duration, to_bytes

Handler = Callable[[Job], object]
"""A plain or async function. What it returns is the job's result."""

# A stop waits for the pending receive, because jobs in an abandoned response would lose an attempt.
RECEIVE_WAIT = 2
MAX_RECEIVE = 1000
MAX_REASON = 1024
SETTLE_TRIES = 3  # at least, so that a late settlement gets past nodes that are down

_stops: list[Callable[[], object]] = []  # of the workers that share the process's signal handlers
_restore_signals = contextlib.ExitStack()
if hasattr(os, "register_at_fork"):  # otherwise a handler's child process would ignore terminate()
    os.register_at_fork(after_in_child=_restore_signals.close)


def _on_signal(*_: object) -> None:
    for number in signal.SIGTERM, signal.SIGINT:
        signal.signal(number, signal.SIG_DFL)
    for stop in _stops:
        stop()


@contextlib.contextmanager
def stop_on_signal() -> Iterator[asyncio.Event]:
    """Yields an event that SIGTERM and SIGINT set. A second signal ends the process."""
    if threading.current_thread() is not threading.main_thread():
        raise ValueError("only the main thread gets signals: pass stop= to work()")
    event, loop = asyncio.Event(), asyncio.get_running_loop()

    def stop() -> None:
        loop.call_soon_threadsafe(event.set)

    _stops.append(stop)
    if len(_stops) == 1:
        for number in signal.SIGTERM, signal.SIGINT:
            _restore_signals.callback(signal.signal, number, signal.signal(number, _on_signal) or signal.SIG_DFL)
    try:
        yield event
    finally:
        _stops.remove(stop)
        if not _stops:
            _restore_signals.close()


async def _outlast(future: asyncio.Future[Any], on_cancel: Callable[[], None]) -> None:
    """Waits for the future. Cancelling the caller only calls `on_cancel`."""
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError:
            on_cancel()


def _cancellations() -> int:
    task = asyncio.current_task()
    return task.cancelling() if task else 0


@dataclass
class _Lease:
    job: Job
    receipt: str
    visibility: float
    ends: float
    awaited: asyncio.Future[object] | None = None  # of an async handler

    def __str__(self) -> str:
        return f"{self.job.topic}/{self.job.partition}@{self.job.offset}, attempt {self.job.attempt}"

    def cancel(self) -> None:
        self.job.cancelled.set()
        if self.awaited:
            self.awaited.cancel()


@dataclass
class Worker:
    transport: Transport
    path: str
    handler: Handler
    concurrency: int
    name: str
    create: bool
    extend_for: float
    drain_timeout: float
    _running: dict[asyncio.Task[None], _Lease] = field(default_factory=dict)
    _drain_over: bool = False

    async def run(self, stop: asyncio.Event) -> None:
        stopping = asyncio.Event()  # `stop` may be shared, and a failure of this worker must not stop others
        threads = ThreadPoolExecutor(self.concurrency, "millrace-job")
        receiving = asyncio.create_task(self._receive(stopping, threads))
        stopped = asyncio.create_task(stop.wait())
        try:
            await asyncio.wait([receiving, stopped], return_when=asyncio.FIRST_COMPLETED)
        finally:
            stopping.set()
            stopped.cancel()
            log.info("stopping; %d jobs are running", len(self._running))
            timer = asyncio.get_running_loop().call_later(self.drain_timeout, self._end_drain)
            before = _cancellations()
            await _outlast(receiving, self._end_drain)
            for task in list(self._running):
                await _outlast(task, self._end_drain)
            timer.cancel()
            threads.shutdown()
        if _cancellations() > before:
            raise asyncio.CancelledError
        receiving.result()

    def _end_drain(self) -> None:
        self._drain_over = True
        for lease in self._running.values():
            lease.cancel()

    async def _receive(self, stopping: asyncio.Event, threads: ThreadPoolExecutor) -> None:
        pauses = backoff()
        create = self.create
        while not stopping.is_set():
            idle = min(self.concurrency - len(self._running), MAX_RECEIVE)
            if not idle:
                await asyncio.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
                continue
            body = {"max": idle, "wait": encode_duration(RECEIVE_WAIT), "consumer": self.name, "create": create}
            request = Request("POST", self.path + "/receive", body, wait=RECEIVE_WAIT)
            try:
                answer = (await self.transport.send_once(request)).json()
            except MillraceError as error:
                if not error.retriable:
                    raise
                log.warning("cannot receive jobs, retrying: %s", error)
                await asyncio.sleep(next(pauses))
                continue
            pauses = backoff()
            create = False  # recreating a deleted queue would run all jobs of the topic again
            visibility = answer["visibility_seconds"]
            for m in answer["messages"]:
                lease = _Lease(
                    Job._decode(m, attempt=m["attempt"]), m["receipt"], visibility, time.monotonic() + visibility
                )
                task = asyncio.create_task(
                    self._settle(lease, "release", {}) if stopping.is_set() else self._process(lease, threads)
                )
                self._running[task] = lease
                task.add_done_callback(self._running.pop)

    async def _process(self, lease: _Lease, threads: ThreadPoolExecutor) -> None:
        extending = asyncio.create_task(self._extend(lease))
        try:
            result = await self._call(lease, threads)
        except (Exception, asyncio.CancelledError) as error:
            verb, body = self._failure(lease, error)
        else:
            verb, body = "ack", self._result(lease, result)
        finally:
            extending.cancel()
        await self._settle(lease, verb, body)

    async def _call(self, lease: _Lease, threads: ThreadPoolExecutor) -> object:
        def call() -> object:
            try:
                return self.handler(lease.job)
            except (StopIteration, SystemExit) as error:  # these would hang or end the event loop
                raise RuntimeError(f"the handler raised {error!r}") from error

        async def finish(result: Awaitable[object]) -> object:
            try:
                return await result
            except SystemExit as error:
                raise RuntimeError(f"the handler raised {error!r}") from error

        if inspect.iscoroutinefunction(self.handler):
            result = call()
        else:
            returned = asyncio.wrap_future(threads.submit(contextvars.copy_context().run, call))
            await _outlast(returned, lease.cancel)  # the job stays leased while its thread runs
            result = returned.result()
        if not inspect.isawaitable(result):
            return result
        lease.awaited = asyncio.create_task(finish(result))
        if lease.job.cancelled.is_set():
            lease.cancel()
        return await lease.awaited

    def _result(self, lease: _Lease, result: object) -> Fields:
        try:
            return {} if result is None else {"result": to_bytes(result).decode()}
        except (TypeError, ValueError, RecursionError) as error:
            log.error("%s: the job is acked without its result: %s", lease, error)
            return {}

    def _failure(self, lease: _Lease, error: BaseException) -> tuple[str, Fields]:
        chosen = isinstance(error, Dead | RetryIn | Snooze)
        reason = str(error) if chosen else f"{type(error).__name__}: {error}"
        reason = reason[:MAX_REASON].encode(errors="replace").decode()
        if isinstance(error, Release):
            return "release", {}
        if isinstance(error, Snooze):
            return "snooze", {"reason": reason, "delay": encode_duration(error.delay)}
        if (self._drain_over or _cancellations()) and not chosen:  # asyncio.run ends by cancelling every task
            log.warning("%s: released, because the worker has stopped", lease)
            return "release", {}
        log.warning("%s failed: %s", lease, reason, exc_info=None if chosen else error)
        if isinstance(error, Dead):
            return "dead", {"reason": reason}
        return "nack", {"reason": reason, "delay": encode_duration(error.delay) if isinstance(error, RetryIn) else None}

    def _request(self, lease: _Lease, verb: str, body: Fields) -> Request:
        return Request("POST", f"{self.path}/{verb}", {"receipts": [lease.receipt], **body})

    async def _extend(self, lease: _Lease) -> None:
        """Extends the lease, and cancels the job when it ends nevertheless."""
        limit = time.monotonic() + self.extend_for
        request = self._request(lease, "extend", {"visibility": encode_duration(lease.visibility)})
        try:
            while time.monotonic() + lease.visibility / 3 < limit:
                await asyncio.sleep(lease.visibility / 3)
                await self.transport.send(request, timeout=lease.visibility * 2 / 3)
                lease.ends = time.monotonic() + lease.visibility
        except MillraceError as error:
            log.warning("%s: cannot extend the lease: %s", lease, error)
            if not error.retriable:
                lease.ends = time.monotonic()
        await asyncio.sleep(lease.ends - time.monotonic())
        log.warning("%s: the lease is lost, so the job is cancelled", lease)
        lease.cancel()

    async def _settle(self, lease: _Lease, verb: str, body: Fields) -> None:
        timeout = max(lease.visibility / 3, 1)  # leaves a hung node before the lease ends
        for tries, pause in enumerate(backoff(), 1):
            try:
                await self.transport.send_once(self._request(lease, verb, body), timeout)
                return
            except MillraceError as error:
                late = self._drain_over or time.monotonic() > lease.ends
                if verb == "ack" and body and error.status in (400, 413, 501):
                    log.error("%s: the job is acked without its result: %s", lease, error)
                    body = {}
                elif verb == "snooze" and error.status in (404, 405, 501):
                    log.warning("%s: cannot snooze, so the retry uses an attempt: %s", lease, error)
                    verb = "nack"
                elif not error.retriable or (late and tries >= SETTLE_TRIES):
                    log.warning(
                        "%s: %s is not confirmed; if no try took effect, the job runs again: %s", lease, verb, error
                    )
                    return
            await asyncio.sleep(pause)
