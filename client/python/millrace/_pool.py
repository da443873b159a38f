"""Runs handlers in child processes. Each slot is a thread that owns one child at a time.

ProcessPoolExecutor would not do, because one dead child breaks its whole pool. Each queue has its own children,
because a worker that shared them would have to lease more jobs than it can start.
"""

import atexit
import contextlib
import functools
import multiprocessing
import os
import pickle
import queue
import select
import signal
import threading
import time
from dataclasses import dataclass
from typing import Any

from . import _child
from ._errors import FinalError
from ._hook import Hook, call_handler
from ._outcome import RELEASE, Outcome, label
from ._runner import CLEANUP, GRACE, Handler, OnEnd, Run, check_handler
from ._threads import Callback, log, spawn

EXIT_TIMEOUT = 5.0  # seconds for a child's exit handlers, which may flush logs and traces
# Seconds after a failed start of a child. The pause doubles with each further one.
MIN_START_PAUSE = 0.1
MAX_START_PAUSE = 10.0


@dataclass(frozen=True, kw_only=True)
class Processes:
    """Options for `work(processes=)`. The limits are checked after each job."""

    max_jobs: int | None = None
    max_memory: int | None = None  # resident bytes
    initializer: Callback | None = None  # runs in each new process

    def __post_init__(self) -> None:
        if any(limit is not None and limit < 1 for limit in (self.max_jobs, self.max_memory)):
            raise ValueError("max_jobs and max_memory must be positive")


class _Child:
    def __init__(self, max_memory: int | None) -> None:
        context = multiprocessing.get_context("spawn")  # a fork would copy locks that other threads hold
        self.jobs, their_jobs = context.Pipe()
        their_cancel, self.cancel = context.Pipe(duplex=False)
        self._process = context.Process(target=_child.main, args=(their_jobs, their_cancel, max_memory))
        with their_jobs, their_cancel:
            self._process.start()
        self._poll = select.poll()
        self._poll.register(self.jobs, select.POLLIN)
        self.jobs_done = 0

    def receive(self) -> Any:
        """Raises EOFError or OSError if the child has died, also if one of its own children keeps the pipe open."""
        while not self._poll.poll(500):
            if not self.alive() and not self._poll.poll(0):
                raise EOFError
        return self.jobs.recv()

    def alive(self) -> bool:
        return self._process.exitcode is None

    def kill(self) -> None:
        self._process.kill()  # it may not have its own group yet
        assert self._process.pid
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def await_exit(self) -> str:
        """Returns how the process ended."""
        deadline = time.monotonic() + EXIT_TIMEOUT
        while (code := self._process.exitcode) is None:
            if time.monotonic() > deadline:
                return "closed its pipe"
            time.sleep(0.01)
        if code >= 0:
            return f"exited with status {code}"
        if code == -signal.SIGKILL:
            return "was killed by SIGKILL, possibly because it ran out of memory"
        return f"was killed by signal {-code} ({signal.strsignal(-code)})"

    def stop(self) -> None:
        with self.jobs, self.cancel:
            with contextlib.suppress(OSError):
                self.jobs.send(None)
            self.await_exit()
            self.kill()
            self.await_exit()


class _StartError(Exception):
    """A child did not become ready for jobs."""


class Pool:
    grace = GRACE + CLEANUP
    shares_gil = False

    def __init__(self, handler: Handler, hook: Hook | None, size: int, options: Processes | bool) -> None:
        check_handler(handler)
        if not isinstance(options, Processes | bool):
            raise TypeError("processes must be True or a Processes; concurrency sets their number")
        if os.name != "posix":
            raise ValueError("worker processes need a POSIX system; use threads")
        self._options = options if isinstance(options, Processes) else Processes()
        try:
            call = functools.partial(call_handler, hook, handler)
            self._setup = pickle.dumps(self._options.initializer), pickle.dumps(call)
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            raise TypeError(f"define the handler, hook and initializer at a module's top level: {error}") from error
        self._size = size
        self._slots: list[threading.Thread] = []
        self._queue: queue.SimpleQueue[Run | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._waiting: dict[Run, OnEnd] = {}
        self._running: dict[Run, _Child] = {}
        self._children: set[_Child] = set()
        self._started = False  # some child has become ready, so a failed start is no mistake in the program
        self._failing: set[threading.Thread] = set()  # slots whose last start failed
        self._closed = threading.Event()
        self._failure: FinalError | None = None

    def ready(self) -> bool:
        if not self._slots:
            atexit.register(self._kill_all)  # multiprocessing would wait for them
            for _ in range(self._size):
                self._slots.append(spawn("millrace-process", self._serve))
        if self._failure:
            raise self._failure
        return self._started

    def unusable_slots(self) -> int:
        return len(self._failing)

    def start(self, run: Run, on_end: OnEnd) -> None:
        with self._lock:
            self._waiting[run] = on_end
        self._queue.put(run)

    def cancel(self, run: Run) -> None:
        run.job.cancelled.set()
        spawn("millrace-cancel", lambda: self._cancel(run))

    def close(self) -> None:
        self._closed.set()
        for _ in self._slots:
            self._queue.put(None)
        deadline = time.monotonic() + EXIT_TIMEOUT
        for slot in self._slots:
            slot.join(max(0, deadline - time.monotonic()))
        self._kill_all()
        atexit.unregister(self._kill_all)

    def _kill_all(self) -> None:
        for child in list(self._children):
            child.kill()

    def _cancel(self, run: Run) -> None:
        self._release(run)
        with self._lock:
            if child := self._running.get(run):
                child.cancel.close()
        time.sleep(self.grace)
        if child := self._running.get(run):
            child.kill()

    def _release(self, run: Run) -> None:
        with self._lock:
            on_end = self._waiting.pop(run, None)
        if on_end:
            on_end(RELEASE, False)

    def _serve(self) -> None:
        try:
            while child := self._start_with_retries():
                try:
                    if not self._serve_with(child):
                        return
                finally:
                    self._stop(child)
        except Exception as error:
            self._failure = FinalError("PROCESS_FAILED", f"a worker process cannot start: {error}")
            while run := self._queue.get():
                self._release(run)

    def _start_with_retries(self) -> _Child | None:
        """Returns None if the pool is closed first."""
        pause = MIN_START_PAUSE
        while True:
            try:
                return self._start_child()
            except (_StartError, OSError) as error:
                if not self._started:
                    raise
                log.warning("a worker process cannot start, retrying in %gs: %s", pause, error)
            self._set_failing(True)
            if self._closed.wait(pause):
                return None
            pause = min(2 * pause, MAX_START_PAUSE)

    def _start_child(self) -> _Child:
        child = _Child(self._options.max_memory)
        self._children.add(child)
        try:
            child.jobs.send(self._setup)
            problem = child.receive()
        except EOFError, OSError:
            problem = f"it {child.await_exit()}"
            if not self._started:
                problem += '; is work() called under if __name__ == "__main__"?'
        if problem:
            self._stop(child)
            raise _StartError(problem)
        self._started = True
        self._set_failing(False)
        return child

    def _set_failing(self, failing: bool) -> None:
        """Records whether the current slot lacks a child after a failed start."""
        with self._lock:
            if failing:
                self._failing.add(threading.current_thread())
            else:
                self._failing.discard(threading.current_thread())
            # A job was received for this slot, and another worker may be able to run it now.
            stranded = list(self._waiting)[-1:] if failing else []
        for run in stranded:
            self._release(run)

    def _stop(self, child: _Child) -> None:
        child.stop()
        self._children.remove(child)

    def _serve_with(self, child: _Child) -> bool:
        """Returns whether the child needs a successor."""
        while run := self._queue.get():
            if not self._run(child, run):
                return True
        return False

    def _run(self, child: _Child, run: Run) -> bool:
        """Returns whether the child can take another job."""
        if not child.alive():  # it died while idle, which is no fault of this job
            log.warning("an idle worker process %s", child.await_exit())
            self._queue.put(run)
            return False
        if not run.may_start():
            self._release(run)
            return True
        with self._lock:
            on_end = self._waiting.pop(run, None)
            if on_end is None:
                return True
            self._running[run] = child
        run.started = time.monotonic()
        try:
            child.jobs.send_bytes(pickle.dumps(run.job))
            while isinstance(answer := child.receive(), str):
                run.job.progress(answer)
            fields, spent = answer
            outcome = Outcome(*fields)
        except EOFError, OSError:
            how = "was killed, because the job was cancelled" if child.cancel.closed else child.await_exit()
            log.warning("%s: its process %s", label(run.job), how)
            outcome, spent = Outcome("nack", reason=f"the job's process {how}"), True
        with self._lock:
            del self._running[run]
        on_end(outcome, True)
        child.jobs_done += 1
        return not (spent or child.cancel.closed or child.jobs_done == self._options.max_jobs)
