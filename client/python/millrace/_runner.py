"""Runs handlers: plain ones on threads, and async ones on an event loop. Of leases, it knows only when they end."""

import asyncio
import contextvars
import functools
import inspect
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any, Protocol

from ._emitting import handled_topic
from ._hook import Hook, call_handler
from ._outcome import RELEASE, Outcome, describe, label, raised, returned
from ._threads import Callback, Mailbox, Threads, log, set_inherited_daemon, spawn
from ._types import Job

GRACE = 1.0  # seconds that a cancelled handler has to end
CLEANUP = 4.0  # further seconds for the `finally` blocks of a handler in a child process, before that is killed
THREAD_RETRY = 1.0  # seconds after a thread could not start

Handler = Callable[[Job], object]
"""A plain or async function. What it returns is the job's result."""

OnEnd = Callable[[Outcome, bool], None]
"""Also gets whether it is called on a handler's thread. Blocking there may delay the next job, but no event loop."""

awaits_coroutine = contextvars.ContextVar("awaits_coroutine", default=False)
"""True where a plain handler only waits for a coroutine on another thread, and cancels that itself."""


class Run:
    """One call of the handler."""

    def __init__(self, job: Job, leased_until: float) -> None:
        self.job = job
        self.leased_until = leased_until  # at least; the worker moves it with each extension
        self.started: float | None = None
        self.failing = False  # the handler has raised, so its outcome follows soon
        self.task: asyncio.Task[Outcome] | None = None

    def may_start(self) -> bool:
        """Is asked just before the handler runs. Otherwise the job is released."""
        if self.job.cancelled.is_set():
            return False
        if time.monotonic() < self.leased_until:
            return True
        log.warning("%s: not started, because its lease may have ended", label(self.job))
        return False

    def call(self, handler: Callable[[Any], object]) -> object:
        return handler(self.job)

    def returned(self, result: object) -> Outcome:
        return returned(self.job, result)

    def raised(self, error: BaseException) -> Outcome:
        self.failing = True
        return raised(self.job, error)

    def interrupted(self, error: BaseException) -> None:
        """Is called instead of `raised` if the handler's task was cancelled."""


class Runner(Protocol):
    """How a worker runs handlers: in its own process, or in a Pool."""

    grace: float
    """Seconds after which a cancelled handler counts as hung."""

    shares_gil: bool
    """Whether a handler can stop the worker's own threads."""

    def ready(self) -> bool:
        """Returns whether to receive jobs yet, or raises the reason why none can run."""

    def unusable_slots(self) -> int:
        """Returns how many fewer jobs to receive, because their processes or threads cannot start."""

    def start(self, run: Run, on_end: OnEnd) -> None: ...

    def cancel(self, run: Run) -> None: ...

    def close(self) -> None: ...


def check_handler(handler: object) -> None:
    if not callable(handler):
        raise TypeError("the handler must be a function")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise TypeError("the handler must not be a generator, because calling one runs none of its code")


class LocalRunner:
    grace = GRACE
    shares_gil = True

    def __init__(self, handler: Callable[[Any], object], hook: Hook | None, mailbox: Mailbox | None = None) -> None:
        """Without the mailbox of an event loop, it starts a loop when a handler needs one."""
        check_handler(handler)
        self._handler = functools.partial(call_handler, hook, handler) if hook else handler
        self._is_async = inspect.iscoroutinefunction(handler)
        self._context = contextvars.copy_context()
        self._threads = Threads("millrace-job", linger=None)  # handlers may keep connections in thread-local storage
        self._mailbox = mailbox
        self._lock = threading.Lock()
        self._loop_thread: threading.Thread | None = None
        self._closed = asyncio.Event()
        self._daemon = threading.current_thread().daemon
        self._started = False  # some thread has
        self._failed_starts = 0  # of threads; each takes a slot out of use until _retry_at
        self._retry_at = 0.0

    def ready(self) -> bool:
        return True

    def unusable_slots(self) -> int:
        return self._failed_starts if time.monotonic() < self._retry_at else 0

    def start(self, run: Run, on_end: OnEnd) -> None:
        if self._is_async:
            self._loop().post(lambda: self._create_task(run, None, self._context_of(run), on_end))
            return
        try:
            self._threads.submit(lambda: self._call(run, on_end))
            self._started = True
        except RuntimeError as error:
            if not self._started:
                raise
            log.warning("%s: released, because no thread can start: %s", label(run.job), error)
            self._failed_starts = self.unusable_slots() + 1
            self._retry_at = time.monotonic() + THREAD_RETRY
            on_end(RELEASE, False)

    def cancel(self, run: Run) -> None:
        run.job.cancelled.set()
        if self._mailbox:
            self._mailbox.post(lambda: run.task and run.task.cancel())

    def close(self) -> None:
        self._threads.close()
        if self._loop_thread:
            self._loop().post(self._closed.set)
            self._loop_thread.join(1)  # a hung handler may keep it

    def _loop(self) -> Mailbox:
        with self._lock:
            if self._mailbox is None:
                started: Future[Mailbox] = Future()

                async def serve() -> None:
                    set_inherited_daemon(self._daemon)
                    started.set_result(Mailbox(asyncio.get_running_loop()))
                    await self._closed.wait()

                self._loop_thread = spawn("millrace-loop", lambda: asyncio.run(serve()))
                self._mailbox = started.result(60)
            return self._mailbox

    def _context_of(self, run: Run) -> contextvars.Context:
        context = self._context.copy()
        context.run(handled_topic.set, run.job.topic)
        return context

    def _call(self, run: Run, on_end: OnEnd) -> Callback:
        if not run.may_start():
            return lambda: on_end(RELEASE, True)
        set_inherited_daemon(self._daemon)
        run.started = time.monotonic()
        context = self._context_of(run)
        try:
            result = context.run(run.call, self._handler)
            if result is not None and inspect.isawaitable(result):
                return lambda: self._loop().post(lambda: self._create_task(run, result, context, on_end))
            outcome = run.returned(result)
        except BaseException as error:
            outcome = run.raised(error)
        return lambda: on_end(outcome, True)

    def _create_task(
        self, run: Run, result: Awaitable[object] | None, context: contextvars.Context, on_end: OnEnd
    ) -> None:
        def done(task: asyncio.Task[Outcome]) -> None:
            run.task = None
            on_end(RELEASE if task.cancelled() or task.exception() else task.result(), False)

        run.task = asyncio.create_task(self._await(run, result), context=context)
        run.task.add_done_callback(done)
        if run.job.cancelled.is_set():
            run.task.cancel()

    async def _await(self, run: Run, result: object) -> Outcome:
        run.started = run.started or time.monotonic()
        try:
            if result is None:
                if not run.may_start():
                    return RELEASE
                result = run.call(self._handler)
            elif inspect.iscoroutine(result) and not run.may_start():  # from a hook or a task; it waited for the loop
                result.close()
                return RELEASE
            return run.returned(await result if inspect.isawaitable(result) else result)
        except KeyboardInterrupt, GeneratorExit:
            raise
        except BaseException as error:
            # asyncio.run ends by cancelling every task, which is no fault of the job.
            ending = isinstance(error, asyncio.CancelledError) and run.task and run.task.cancelling()
            if ending:
                run.interrupted(error)
            if ending and run.job.cancelled.is_set():
                return Outcome("nack", reason=describe(error))  # the worker logs why it cancelled the job
            return RELEASE if ending else run.raised(error)
