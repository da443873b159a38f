"""A worker's child process. It runs one job at a time on its main thread, and holds no lease."""

import asyncio
import contextlib
import contextvars
import faulthandler
import inspect
import multiprocessing
import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Awaitable
from multiprocessing.connection import Connection
from pathlib import Path

from ._emitting import handled_topic
from ._outcome import Outcome, describe, raised, returned
from ._runner import CLEANUP, GRACE, Handler, awaits_coroutine
from ._threads import Callback, log, spawn
from ._types import Job

PROGRESS_PAUSE = 0.1  # seconds; the texts of a busy handler must not flood the pipe


def main(jobs: Connection, cancel: Connection, max_memory: int | None) -> None:
    """Answers the setup with an error or None, and each job with its outcome and whether memory is over the limit.

    Before an outcome, it may send the job's progress as strings.
    """
    os.setsid()  # keeps Ctrl-C away, and lets one signal end everything that a handler has started
    loop = asyncio.Runner()
    caller = _Caller(loop)
    reporter = _Reporter(jobs)
    _handle_sigterm(caller.interrupt)
    faulthandler.enable()
    with contextlib.suppress(EOFError, ConnectionError), loop:
        initializer, handler = jobs.recv()
        _die_with_parent()
        spawn("millrace-cancel", lambda: caller.watch(cancel))
        spawn("millrace-progress", reporter.run)
        try:
            if initialize := pickle.loads(initializer):
                initialize()
            handler = pickle.loads(handler)  # its imports may need the initializer
        except Exception as error:
            log.exception("a worker process cannot start")
            jobs.send(describe(error))
            return
        jobs.send(None)
        while job := jobs.recv():
            reporter.watch(job)
            outcome = caller.call(handler, job)
            reporter.watch(None)
            _flush_output()
            jobs.send_bytes(pickle.dumps((tuple(outcome), max_memory and _resident_bytes() > max_memory)))


class _Reporter:
    """Passes the progress of the running job to the parent, on a thread of its own."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe = pipe
        self._job: Job | None = None
        self._lock = threading.Lock()  # held while it sends, so that no text overlaps or follows the job's outcome
        self._changed = threading.Event()

    def watch(self, job: Job | None) -> None:
        with self._lock:
            self._job = job
        if job:
            job._progress.on_change = self._changed.set

    def run(self) -> None:
        with contextlib.suppress(OSError):  # the parent has gone
            while self._changed.wait():
                self._changed.clear()
                with self._lock:
                    if self._job and self._job._progress.text is not None:
                        self._pipe.send(self._job._progress.text)
                time.sleep(PROGRESS_PAUSE)


class _Caller:
    def __init__(self, loop: asyncio.Runner) -> None:
        self._loop = loop
        self._job: Job | None = None
        self._cancelled = False
        self._overdue = False  # the cancelled handler has outlasted GRACE, and has not been interrupted yet
        self._in_handler = False  # the main thread runs a plain handler
        self._task: asyncio.Task[object] | None = None  # of an async handler
        self._cancel_task: Callback = lambda: None

    def watch(self, cancel: Connection) -> None:
        """The pipe closes when the job is cancelled or the parent has died. No job follows either."""
        cancel.poll(None)
        self._cancelled = True
        if self._job:
            self._job.cancelled.set()
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            self._cancel_task()
        time.sleep(GRACE)
        self._overdue = True
        os.kill(os.getpid(), signal.SIGTERM)  # only a signal also ends a sleep or a blocking system call
        time.sleep(CLEANUP)
        os.killpg(0, signal.SIGKILL)

    def interrupt(self) -> None:
        """Raises in an overdue handler, once, so that its `finally` blocks run. It is called on the main thread."""
        if not self._overdue:
            return
        self._overdue = False
        # An async handler that awaits something has had its CancelledError, and is cleaning up.
        blocks_loop = self._task is not None and asyncio.current_task(self._task.get_loop()) is self._task
        # A signal handler sees the context variables of the code that it interrupts.
        in_plain_code = self._in_handler and not awaits_coroutine.get()
        if in_plain_code or blocks_loop:
            raise asyncio.CancelledError("the job was cancelled")

    def call(self, handler: Handler, job: Job) -> Outcome:
        self._job = job
        if self._cancelled:
            job.cancelled.set()
        context = contextvars.copy_context()
        context.run(handled_topic.set, job.topic)
        try:
            try:
                self._in_handler = True
                result = context.run(handler, job)
            finally:
                self._in_handler = False
            if result is not None and inspect.isawaitable(result):
                result = self._loop.run(self._await(result), context=context)
            return returned(job, result)
        except BaseException as error:
            return raised(job, error)

    async def _await(self, result: Awaitable[object]) -> object:
        task = self._task = asyncio.current_task()
        assert task
        self._cancel_task = lambda: task.get_loop().call_soon_threadsafe(task.cancel)
        if self._cancelled:
            task.cancel()
        return await result


def _handle_sigterm(interrupt: Callback) -> None:
    """SIGTERM alone ends nothing, because systemd signals all processes of a service."""
    signal.signal(signal.SIGTERM, lambda *_: interrupt())
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))


def _die_with_parent() -> None:
    """Has Linux kill this process group when the parent's end of a pipe closes, even while native code has the GIL."""
    if sys.platform == "linux" and (parent := multiprocessing.parent_process()):
        import fcntl

        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, os.O_ASYNC)


def _flush_output() -> None:
    """Otherwise a later job's crash would lose what this one printed."""
    with contextlib.suppress(OSError, ValueError, AttributeError):  # a closed or missing stream does not fail a job
        sys.stdout.flush()


def _resident_bytes() -> int:
    import resource

    if sys.platform == "linux":  # where ru_maxrss starts at the parent's
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
