"""Background threads, which are greenlets under gevent, and the way from them to an event loop."""

import asyncio
import collections
import logging
import queue
import threading
from collections.abc import Callable

log = logging.getLogger("millrace")

Callback = Callable[[], object]
Task = Callable[[], Callback | None]
"""A task may return a last step. Its thread counts as idle by then, so the task that follows may wait for it."""


class _Daemon(threading.Thread):
    """A new thread copies `daemon` from the current one. Other readers, such as gevent at exit, must see True."""

    inherited = True

    @property
    def daemon(self) -> bool:
        return self.inherited or threading.current_thread() is not self

    @daemon.setter
    def daemon(self, _: bool) -> None:
        raise RuntimeError("cannot change daemon on a thread of millrace")


def spawn(name: str, function: Callback) -> threading.Thread:
    thread = _Daemon(target=function, name=name, daemon=True)
    thread.start()
    return thread


def set_inherited_daemon(daemon: bool) -> None:
    """Sets the default for the threads that the current one starts."""
    thread = threading.current_thread()
    if isinstance(thread, _Daemon):
        thread.inherited = daemon


class Threads:
    """Starts threads as needed. Unlike those of ThreadPoolExecutor, a hung one does not keep the process alive."""

    def __init__(self, name: str, *, limit: int | None = None, linger: float | None = 2) -> None:
        self._name = name
        self._limit = limit
        self._linger = linger  # seconds after which an idle thread ends
        self._tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self._lock = threading.RLock()
        self._threads = 0
        self._unfinished = 0

    def submit(self, task: Task) -> None:
        with self._lock:
            if self._unfinished >= self._threads and self._threads != self._limit:
                spawn(self._name, self._serve)
                self._threads += 1
            self._unfinished += 1
            self._tasks.put(task)

    def close(self) -> None:
        """Ends each thread once it is idle."""
        with self._lock:
            for _ in range(self._threads):
                self._tasks.put(None)

    def _serve(self) -> None:
        while True:
            if self._run_next():
                continue
            with self._lock:
                if self._unfinished < self._threads:
                    self._threads -= 1
                    return

    def _run_next(self) -> bool:
        """A method of its own, so that an idle thread keeps no reference to its last task."""
        try:
            task = self._tasks.get(timeout=self._linger)
        except queue.Empty:
            return False
        if task is None:
            return False
        try:
            try:
                last_step = task()
            finally:
                with self._lock:
                    self._unfinished -= 1
            if last_step:
                last_step()
        except Exception:
            log.exception("a background task failed")
        return True


class Mailbox:
    """Passes calls from threads to an event loop, and wakes it once for a whole batch."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._calls: collections.deque[Callback] = collections.deque()
        self._woken = False

    def post(self, call: Callback) -> None:
        """Does nothing if the loop is closed."""
        self._calls.append(call)
        if not self._woken:
            self._woken = True
            try:
                self.loop.call_soon_threadsafe(self._deliver)
            except RuntimeError:
                self._calls.clear()

    def _deliver(self) -> None:
        self._woken = False
        while self._calls:
            self._calls.popleft()()
