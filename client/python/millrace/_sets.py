"""The worker of `work_many`, which collects jobs into sets and calls the handler once for each set.

Every job keeps its own lease and settlement. To the runner, a set is one run.
"""

import collections
import contextlib
import contextvars
import functools
import inspect
import math
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import Any

from ._durations import Duration, seconds
from ._environment import Access
from ._errors import MillraceError, raise_if_failure
from ._hook import Hook, _around, _publish_steps
from ._http import Request, Transport, parse
from ._outcome import RELEASE, Outcome, label, raised, returned
from ._runner import GRACE, LocalRunner, Run
from ._threads import Callback, log, spawn
from ._types import ATTEMPTS_HEADER, MAX_ATTEMPTS, Fields, Job, _Event
from ._worker import TICK, Options, Worker, _Entry, _Lease, _Outbox

MAX_SIZE = 1000
MAX_SLOTS = 100_000  # the largest consumer_in_flight
MAX_BYTES = 16 << 20  # of messages, at which a set takes no more
RETRY_WAIT = 0.001  # seconds; a set of retries comes from one response, so its jobs have all arrived already
REFILL_WAIT = 1.0  # seconds, at most, for which a set that is due waits for the answer to a settlement

SetHandler = Callable[[list[Job]], Sequence[object] | Awaitable[Sequence[object] | None] | None]
"""A plain or async function. It returns nothing, or a list with the result or the exception of each job."""

_Key = tuple[int, int] | None
"""Is equal for jobs that may share a set: the response and attempt of a retry, or None for a first delivery."""


class SetOptions:
    """The checked arguments that `work_many` adds to those of `work`."""

    def __init__(self, size: int, wait: Duration, concurrency: int) -> None:
        self.size = size
        self.wait = seconds(wait)
        if not (isinstance(size, int) and 1 <= size <= MAX_SIZE):
            raise ValueError(f"size must be an integer from 1 to {MAX_SIZE}")
        if size * concurrency > MAX_SLOTS:
            raise ValueError(f"size times concurrency must be at most {MAX_SLOTS}")
        if self.wait < 0:
            raise ValueError("wait must not be negative")

    def limit_of(self, job: Job) -> int:
        """Returns how large the set of this job may be.

        The broker makes its responses smaller near the queue's limit on attempts, and sends a last attempt alone. It
        does neither for a queue without a limit, or for a job's own limit. So each failed attempt also quarters the
        set, and a job with its own limit shares only a first attempt that is not its last.
        """
        own_limit = job._number_header(ATTEMPTS_HEADER, MAX_ATTEMPTS)
        if own_limit == 1 or (own_limit and job.attempt > 1):
            return 1
        failures = job.attempt - 1
        return max(1, self.size >> (2 * failures))


class _JobHook:
    """The hook around one job of a set. It has a context of its own, so that the set runs outside its span."""

    def __init__(self, hook: Hook, job: Job) -> None:
        self._hook = hook
        self._job = job
        self._context = contextvars.copy_context()
        self._stack = contextlib.ExitStack()
        self._context.run(lambda: self._stack.enter_context(_around(hook.job(job), None)))

    def end(self, entry: object) -> object:
        """Shows the hook the job's result or exception, and returns the one that counts."""
        traceback = entry.__traceback__ if isinstance(entry, BaseException) else None
        try:
            return self._context.run(self._end, entry)
        except BaseException as error:
            # The jobs of a set can share an exception, whose traceback would grow with each of them.
            return error.with_traceback(traceback) if error is entry else error

    def _end(self, entry: object) -> object:
        with self._stack:
            if isinstance(entry, BaseException):
                raise entry
            return _publish_steps(self._hook, self._job, entry)


class _SetRun(Run):
    """One call of the handler with a set. Its `job` stands for the whole set, which is cancelled through it."""

    def __init__(self, members: list[Run], hook: Hook | None) -> None:
        super().__init__(replace(members[0].job, cancelled=_Event()), math.inf)
        self.outcomes: dict[Run, Outcome] = {}
        self._members = members
        self._hook = hook
        self._job_hooks: dict[Run, _JobHook] = {}
        self._called = False
        self._given: list[Job] = []  # the handler's argument, which it may change

    def may_start(self) -> bool:
        if not self._called:
            self._leave_out([member for member in self._members if not member.may_start()], RELEASE)
        return bool(self._members) and not self.job.cancelled.is_set()

    def call(self, handler: Callable[[Any], object]) -> object:
        self._called = True
        for member in self._members:
            member.started = self.started
        if self._hook:
            self._start_hooks(self._hook)
        self._given = [member.job for member in self._members]
        return handler(self._given) if self._members else None

    def returned(self, result: object) -> Outcome:
        count = len(self._members)
        if result is None:
            self._end([None] * count)
            return RELEASE  # for the jobs that were left out
        raise_if_failure(result)
        if not isinstance(result, list | tuple):
            raise TypeError(f"the handler of a set must return None or a list, not a {type(result).__name__}")
        if len(result) != count:
            raise ValueError(f"the handler returned {len(result)} outcomes for {count} jobs")
        if list(map(id, self._given)) != [id(member.job) for member in self._members]:
            # The outcomes could be in either order, and a guess would ack the wrong jobs.
            raise ValueError("a handler that returns outcomes must not sort or change its list of jobs")
        self._end(result)
        return RELEASE

    def raised(self, error: BaseException) -> Outcome:
        self._end([error] * len(self._members))
        return RELEASE

    def interrupted(self, error: BaseException) -> None:
        for job_hook in self._job_hooks.values():
            job_hook.end(error)

    def _leave_out(self, members: list[Run], outcome: Outcome) -> None:
        self.outcomes.update(dict.fromkeys(members, outcome))
        self._members = [member for member in self._members if member not in self.outcomes]

    def _start_hooks(self, hook: Hook) -> None:
        for member in self._members:
            try:
                self._job_hooks[member] = _JobHook(hook, member.job)
            except Exception as error:
                self._leave_out([member], raised(member.job, error))

    def _end(self, entries: Sequence[object]) -> None:
        failures: dict[int, tuple[BaseException, Outcome]] = {}  # by id, so that a shared exception is logged once
        for member, entry in zip(self._members, map(_checked_entry, entries), strict=True):
            if job_hook := self._job_hooks.pop(member, None):
                entry = job_hook.end(entry)
            if not isinstance(entry, BaseException):
                self.outcomes[member] = _outcome_of_result(member.job, entry)
                continue
            if id(entry) not in failures:
                failures[id(entry)] = entry, raised(member.job, entry)
            self.outcomes[member] = failures[id(entry)][1]
        failed = sum(self.outcomes[member].action in ("nack", "dead") for member in self._members)
        if failed > 1:
            log.warning("%d of the %d jobs in the set of %s failed", failed, len(self._members), label(self.job))


def _checked_entry(entry: object) -> object:
    """Returns an entry of the handler's list as a result or an exception."""
    if isinstance(entry, type) and issubclass(entry, BaseException):  # as `raise` accepts a class
        return entry()
    if inspect.isawaitable(entry):
        return TypeError("the handler returned an awaitable for this job; await it first, as with asyncio.gather")
    if isinstance(entry, Future):
        return TypeError("the handler returned a future for this job; return its result or its exception")
    return entry


def _outcome_of_result(job: Job, result: object) -> Outcome:
    try:
        return returned(job, result)
    except Exception as error:
        return raised(job, error)


@dataclass(eq=False)
class _Set:
    key: _Key
    due: float  # when it starts without being full
    held_until: float | None = None  # see _ready_at
    leases: list[_Lease] = field(default_factory=list)
    size_bytes: int = 0
    run: _SetRun | None = None  # once it has started
    wanted: int = 0  # jobs of a started set that are not cancelled
    cancelled_at: float = math.inf


class SetWorker(Worker):
    """Has a slot for each job that its sets can hold. A fifth thread starts the sets."""

    def __init__(
        self,
        transport: Transport,
        topic: str,
        queue: str,
        runner: LocalRunner,
        options: Options,
        stop: Callable[[], bool],
        sets: SetOptions,
        hook: Hook | None,
    ) -> None:
        super().__init__(transport, topic, queue, runner, options, stop)
        self._slots = sets.size * options.concurrency
        self._sets = sets
        self._hook = hook
        self._sets_changed = threading.Condition(self._lock)
        self._open: dict[_Key, _Set] = {}  # they take more jobs
        self._waiting: collections.deque[_Set] = collections.deque()  # all that have not started, oldest first
        self._started: set[_Set] = set()
        self._set_of: dict[_Lease, _Set] = {}
        self._refilling: set[_Lease] = set()  # the first try of their settlements, which brings jobs, is unanswered
        self._settings_checked = False

    def start(self, access: Access, on_end: Callback) -> None:
        spawn("millrace-sets", lambda: self._guard(self._start_sets))
        super().start(access, on_end)

    def drain(self, timeout: float) -> None:
        with self._lock:
            super().drain(timeout)
            self._sets_changed.notify()

    def _accept(self, answer: Fields, sent_at: float) -> None:
        if answer and not self._settings_checked:  # the queue exists now
            self._settings_checked = True
            self._part_readers.submit(self._warn_of_settings)
        super()._accept(answer, sent_at)

    def _mark_decided(self, lease: _Lease) -> None:
        super()._mark_decided(lease)
        self._refilling.add(lease)

    def _send_batch(self, outbox: _Outbox, batch: list[_Entry]) -> None:
        super()._send_batch(outbox, batch)
        if outbox is self._settlements:
            with self._lock:
                self._refilling.difference_update(entry.lease for entry in batch)
                self._sets_changed.notify()

    def _warn_of_settings(self) -> None:
        try:
            settings = parse(self._transport.send_once(Request("GET", self._path)).body)["settings"]
        except MillraceError:  # a worker may lack the right to describe its queue
            return
        size = self._sets.size
        if size > 1 and settings.get("max_attempts") == "1":
            log.warning("queue %s has max_attempts=1, so one exception dead-letters a whole set", self._queue)
        for name in ("max_in_flight", "consumer_in_flight"):
            if (limit := int(settings.get(name, size))) < size:
                log.warning("queue %s has %s=%d, so sets of %d jobs may not fill", self._queue, name, limit, size)

    def _run(self, lease: _Lease) -> None:
        """Adds the job to a set. While it waits there, its lease is kept without a limit."""
        if self._stopping():
            self._handler_ended(lease, RELEASE)
            return
        lease.start_by = lease.extend_until = lease.keep_until = math.inf
        self._tell_keeper(lease)
        job = lease.run.job
        limit = self._sets.limit_of(job)
        key = (lease.response, job.attempt) if job.attempt > 1 else None
        joined = self._open.get(key) if limit > 1 else None
        if joined is None:
            wait = min(self._sets.wait, RETRY_WAIT) if key else self._sets.wait
            joined = _Set(key, time.monotonic() + wait)
            self._waiting.append(joined)
            self._sets_changed.notify()
            if limit > 1:
                self._open[key] = joined
        joined.leases.append(lease)
        joined.size_bytes += _size_of(job)
        self._set_of[lease] = joined
        if len(joined.leases) >= limit or joined.size_bytes >= MAX_BYTES:
            self._seal(joined)
            joined.due = 0
            self._sets_changed.notify()

    def _seal(self, full: _Set) -> None:
        if self._open.get(full.key) is full:
            del self._open[full.key]

    def _start_sets(self) -> None:
        with self._lock:
            while not self._stopping():
                self._sets_changed.wait(self._start_next(time.monotonic()))
            while self._waiting:
                self._set_ended(self._waiting.popleft(), RELEASE)

    def _start_next(self, now: float) -> float | None:
        """Starts the oldest set that is due, if there is room. Returns how long nothing else can start."""
        if not self._waiting:
            return None
        running = sum(now < started.cancelled_at + GRACE for started in self._started)
        if running >= self._options.concurrency:
            return TICK  # one of them may turn out to hang
        for waiting in self._waiting:
            if self._ready_at(waiting, now) <= now:
                self._waiting.remove(waiting)
                self._start_set(waiting, now)
                return 0
        return min(threading.TIMEOUT_MAX, *(self._ready_at(waiting, now) - now for waiting in self._waiting))

    def _ready_at(self, waiting: _Set, now: float) -> float:
        """A set with room waits for the jobs that take over free slots, or under a backlog it would never fill."""
        takes_new_jobs = waiting is self._open.get(None)
        if now < waiting.due or not (takes_new_jobs and self._refilling):
            return waiting.due
        if waiting.held_until is None:
            waiting.held_until = now + REFILL_WAIT
        return waiting.held_until

    def _start_set(self, due: _Set, now: float) -> None:
        self._seal(due)
        leases = [lease for lease in due.leases if lease in self._running]
        if not leases:
            self._set_ended(due, RELEASE)
            return
        timeout = min(lease.timeout for lease in leases)
        for lease in leases:
            lease.limit_from(now, timeout, self._options.extend_for)
            self._tell_keeper(lease)
        leases.sort(key=lambda lease: (lease.run.job.partition, lease.run.job.offset))
        due.run = _SetRun([lease.run for lease in leases], self._hook)
        due.wanted = len(leases)
        self._started.add(due)
        try:
            self._runner.start(due.run, functools.partial(self._set_ended, due))
        except RuntimeError as error:  # no thread can be started
            self._fail(error)
            self._set_ended(due, RELEASE)

    def _set_ended(self, ended: _Set, outcome: Outcome, own_thread: bool = False) -> None:
        """The outcome applies to the jobs that have none of their own."""
        outcomes = ended.run.outcomes if ended.run else {}
        with self._lock:
            for lease in ended.leases:
                del self._set_of[lease]
                self._handler_ended(lease, outcomes.get(lease.run, outcome))
            self._started.discard(ended)
            self._sets_changed.notify()

    def _cancel_handler(self, lease: _Lease, now: float) -> None:
        """The handler of a set is cancelled once all its jobs are."""
        lease.run.job.cancelled.set()
        joined = self._set_of.get(lease)
        if joined and joined.run:
            joined.wanted -= 1
            if not joined.wanted:
                joined.cancelled_at = now
                self._runner.cancel(joined.run)

    def _is_hung(self, lease: _Lease, now: float) -> bool:
        joined = self._set_of.get(lease)
        return now >= joined.cancelled_at + GRACE if joined else super()._is_hung(lease, now)

    def _count_hung(self) -> int:
        return len({self._set_of.get(lease, lease) for lease in self._hung})


def _size_of(job: Job) -> int:
    headers = sum(len(name) + len(value) for name, value in job.headers.items())
    return len(job.value) + len(job.key or "") + headers
