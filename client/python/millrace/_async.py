"""The asyncio client. Its requests run on threads, so that its connections belong to no event loop."""

import asyncio
import contextlib
import functools
import math
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from ssl import SSLContext
from typing import Any, Concatenate, Self, Unpack, overload

from . import _admin
from ._ask import AskOptions, Question, answer_of
from ._client import Client
from ._connection import Scope
from ._durations import Duration, seconds
from ._environment import resolve
from ._errors import not_sent
from ._follow import AsyncPages
from ._hook import Hook, publishing
from ._pool import Pool, Processes
from ._positions import Position
from ._publisher import Call, publishing_many
from ._runner import Handler, LocalRunner
from ._sets import SetHandler, SetOptions, SetWorker
from ._signals import stop_on_signal
from ._threads import Callback, Mailbox
from ._types import ID, PAGE_LIMIT, Key, Outgoing, Page, Priority, Published, Status
from ._waiter import JobName, OnProgress, Wait
from ._worker import NewWorker, Options, Worker


def _on_thread[**P, T](
    method: Callable[Concatenate[Client, P], T], *, waits: bool = False
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    @functools.wraps(method)
    async def call(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._call(lambda: method(self._client, *args, **kwargs), waits=waits)

    return call


class AsyncClient:
    """Has the methods of Client as coroutines. Any number of event loops can share it."""

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ssl: SSLContext | None = None,
        timeout: Duration = 30,
        hook: Hook | None = None,
    ) -> None:
        self._client = Client(urls, token=token, ssl=ssl, timeout=timeout, hook=hook)
        access = resolve(urls, token, ssl)  # now, whereas a Client reads the environment at its first request
        self._client._access = lambda: access
        self._last_mailbox: Mailbox | None = None

    @classmethod
    def _sharing(cls, client: Client) -> Self:
        self = cls.__new__(cls)
        self._client = client
        self._last_mailbox = None
        return self

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Waits for the publishes under way, and closes idle connections and threads. A later call opens new ones."""
        await asyncio.sleep(0)  # a task that was created for a publish begins it now
        await asyncio.to_thread(self._client.close)

    ensure_topic = _on_thread(Client.ensure_topic)
    ensure_queue = _on_thread(Client.ensure_queue)
    filter_backlog = _on_thread(Client.filter_backlog)
    ensure_schedule = _on_thread(Client.ensure_schedule)
    list_schedules = _on_thread(Client.list_schedules)
    run_schedule = _on_thread(Client.run_schedule)
    delete_schedule = _on_thread(Client.delete_schedule)
    describe_queue = _on_thread(Client.describe_queue)
    pause_queue = _on_thread(Client.pause_queue, waits=True)
    resume_queue = _on_thread(Client.resume_queue)
    redrive_queue = _on_thread(Client.redrive_queue, waits=True)
    rewind_queue = _on_thread(Client.rewind_queue)
    withdraw_rewind = _on_thread(Client.withdraw_rewind)
    status = _on_thread(Client.status)
    cancel = _on_thread(Client.cancel)
    request = _on_thread(Client.request)

    async def publish(
        self,
        topic: str,
        value: object,
        *,
        key: Key | None = None,
        id: ID | None = None,
        delay: Duration | None = None,
        priority: Priority | None = None,
        ttl: Duration | None = None,
        headers: Mapping[str, str | bytes] | None = None,
        job_timeout: Duration | None = None,
        max_attempts: int | None = None,
    ) -> Published:
        """Stores a message once, or raises UnknownOutcomeError. Only one with an `id` is resent after a lost answer."""
        message = Outgoing(
            value,
            key=key,
            id=id,
            delay=delay,
            priority=priority,
            ttl=ttl,
            headers=headers,
            job_timeout=job_timeout,
            max_attempts=max_attempts,
        )
        return await self._publish_one(topic, message)

    async def _publish_one(self, topic: str, message: Outgoing) -> Published:
        with publishing(self._client._hook, topic, [message]) as (message,):
            return (await self._publish(Call.of_one(topic, message))).one()

    async def publish_many(
        self, topic: str, values: Iterable[object], *, ids: Iterable[ID] | None = None
    ) -> list[Published]:
        """Stores values, or `Outgoing` messages, in order. If any of them fails, it raises BatchError."""
        with publishing_many(self._client._hook, topic, values, ids) as messages:
            return (await self._publish(Call.of_many(topic, messages))).many()

    async def read(
        self,
        topic: str,
        *,
        cursor: str | None = None,
        start: Position = "start",
        limit: int = PAGE_LIMIT,
        wait: Duration = 0,
    ) -> Page:
        """Returns the messages after `cursor`, or without one, from `start`."""
        read = functools.partial(self._client.read, topic, cursor=cursor, start=start, limit=limit, wait=wait)
        return await self._call(read, waits=seconds(wait) > 0)

    def follow(
        self, topic: str, *, cursor: str | None = None, start: Position = "start", limit: int = PAGE_LIMIT
    ) -> AsyncGenerator[Page]:
        """Yields pages of messages as they arrive, and outlasts outages. After a cancelled wait it can be continued."""
        read = self._client._follower(topic, start, limit)
        return AsyncPages(lambda cursor: self._call(lambda: read(cursor), waits=True), cursor)

    async def wait(
        self,
        topic: str,
        queue: str,
        job: JobName,
        *,
        timeout: Duration | None = None,
        on_progress: OnProgress | None = None,
        require_worker: bool = False,
    ) -> Status:
        """Returns the status once the job or its flow has ended, successfully or not, or raises TimeoutError.

        Meanwhile `on_progress` gets the status whenever its state or progress has changed, on the caller's loop.
        With `require_worker` it raises NoWorkerError at once if the job has not ended and the queue has no worker.
        """
        changed = asyncio.Event()
        mailbox = self._mailbox()
        wait = Wait(topic, queue, job, lambda: mailbox.post(changed.set), on_progress)
        waiter = self._client._session().waiter
        limit = asyncio.timeout(None if timeout is None else seconds(timeout))
        try:
            async with limit:
                if require_worker:
                    await self._call(lambda: _admin.require_worker(self._client._session().http, topic, queue, job))
                waiter.add(wait)
                while not wait.ended:
                    wait.report_progress()
                    await changed.wait()
                    changed.clear()
        except TimeoutError:
            # The status may have arrived while the loop was blocked, so only an error of on_progress is raised here.
            if not limit.expired():
                raise
        finally:
            waiter.remove(wait)
        return wait.status()

    @overload
    async def ask(self, topic: str, queue: str, value: object, **options: Unpack[AskOptions]) -> bytes: ...

    @overload
    async def ask[T](
        self, topic: str, queue: str, value: object, *, returns: type[T], **options: Unpack[AskOptions]
    ) -> T: ...

    async def ask(
        self, topic: str, queue: str, value: object, *, returns: object = bytes, **options: Unpack[AskOptions]
    ) -> Any:
        """See `Client.ask`. Cancelling it cancels the job too, if the user has the right to."""
        question = Question(topic, queue, value, options)
        job = None
        try:
            async with asyncio.timeout(question.timeout):
                job = question.job(await self._publish_one(topic, question.message))
                status = await self.wait(topic, queue, job)
        except TimeoutError:
            raise question.unanswered() from None
        except BaseException:
            if job:
                self._client._withdraw(question, job)
            raise
        return answer_of(status, returns)

    async def work(
        self,
        topic: str,
        queue: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        processes: bool | Processes = False,
        timeout: Duration | None = None,
        drain_timeout: Duration = 30,
        extend_for: Duration = math.inf,
        create: bool = True,
        match: str | None = None,
        revision: int | None = None,
        name: str | None = None,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Runs jobs until `stop` is set, or without it until SIGTERM or SIGINT, and then drains."""
        options = Options(concurrency, timeout, drain_timeout, extend_for, create, name, match, revision)
        loop = asyncio.get_running_loop()
        hook = self._client._hook
        runner = Pool(handler, hook, concurrency, processes) if processes else LocalRunner(handler, hook, Mailbox(loop))
        await self._run_worker(lambda http, stopped: Worker(http, topic, queue, runner, options, stopped), stop)

    async def work_many(
        self,
        topic: str,
        queue: str,
        handler: SetHandler,
        *,
        size: int = 100,
        wait: Duration = 0.01,
        concurrency: int = 1,
        timeout: Duration | None = None,
        drain_timeout: Duration = 30,
        extend_for: Duration = math.inf,
        create: bool = True,
        match: str | None = None,
        revision: int | None = None,
        name: str | None = None,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Is like `work`, but calls the handler with a list of up to `size` jobs, collected for up to `wait`.

        The handler returns nothing, which acks all jobs, or a list with the result or the exception of each.
        """
        options = Options(concurrency, timeout, drain_timeout, extend_for, create, name, match, revision)
        sets = SetOptions(size, wait, concurrency)
        runner = LocalRunner(handler, None, Mailbox(asyncio.get_running_loop()))
        hook = self._client._hook
        await self._run_worker(
            lambda http, stopped: SetWorker(http, topic, queue, runner, options, stopped, sets, hook), stop
        )

    async def _run_worker(self, new_worker: NewWorker, stop: asyncio.Event | None) -> None:
        loop = asyncio.get_running_loop()
        ended, wake = self._future()
        with contextlib.nullcontext(stop.is_set) if stop else stop_on_signal() as stopped:
            session = self._client._session()
            worker = new_worker(session.http, lambda: stopped() or loop.is_closed())
            worker.start(session.access, wake)
            await _await_drain(worker, ended)
        if worker.failure:
            raise worker.failure

    def _mailbox(self) -> Mailbox:
        """Returns that of the running loop."""
        loop = asyncio.get_running_loop()
        last = self._last_mailbox
        mailbox = self._last_mailbox = last if last and last.loop is loop else Mailbox(loop)
        return mailbox

    def _future(self) -> tuple[asyncio.Future[None], Callback]:
        """Returns a future, and a function with which any thread can complete it."""
        mailbox = self._mailbox()
        future: asyncio.Future[None] = mailbox.loop.create_future()

        def complete() -> None:
            if not future.done():
                future.set_result(None)

        return future, lambda: mailbox.post(complete)

    async def _publish(self, call: Call) -> Call:
        done, call.on_done = self._future()
        self._client._session().publisher.start(call)
        try:
            await done
        except asyncio.CancelledError:
            call.cancelled = True
            raise
        return call

    async def _call[T](self, function: Callable[[], T], *, waits: bool = False) -> T:
        session = self._client._session()
        deadline = time.monotonic() + session.http.timeout
        done, wake = self._future()
        outcome: Future[T] = Future()
        scope = Scope()

        def task() -> Callback:
            try:
                if not waits and time.monotonic() > deadline:
                    raise not_sent("earlier requests used up the timeout")
                outcome.set_result(scope.run(function))
            except Exception as error:
                outcome.set_exception(error)
            return wake

        (session.waiting_reads if waits else session.calls).submit(task)
        try:
            await done
        finally:
            scope.cancel()
        return outcome.result()


async def _await_drain(worker: Worker, ended: asyncio.Future[None]) -> None:
    """Waits for the worker's end. A cancellation interrupts the worker, and is raised afterwards."""
    # Only the end of asyncio.run, which cancels every task, reaches this one. Jobs are then given back at once.
    sentinel = asyncio.create_task(asyncio.wait([ended]))
    sentinel.add_done_callback(lambda _: worker.drain(0))
    cancellation = None
    while not ended.done():
        try:
            await asyncio.wait([ended])
        except asyncio.CancelledError as error:
            cancellation = error
            worker.interrupt()
    await asyncio.wait([sentinel])
    if cancellation:
        raise cancellation
