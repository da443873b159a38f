"""The worker: receives jobs, keeps their leases, and settles them.

Four threads share its state under one lock. One receives, one settles, one extends, and one watches the time. None of
them runs a handler, so a handler that hangs or blocks its event loop does not hold them up. One that holds the GIL
does, and the Keeper then extends the leases.
"""

import contextlib
import functools
import itertools
import math
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from ._durations import Duration, encode_duration, seconds
from ._environment import Access
from ._errors import LIMIT_CODES, LIMIT_PREFIX, FinalError, MillraceError, Snooze, without_detail
from ._http import Request, Transport, backoff, parse, suggests_overload, time_limit, topic_path
from ._keeper import Keeper
from ._keeper_main import Row
from ._outcome import ACK, RELEASE, Outcome, label, raised
from ._parts import is_callback, read_parts
from ._runner import GRACE, Run, Runner
from ._settle import Item, refused_flow, refused_result, settle
from ._threads import Callback, Threads, log, spawn
from ._throttle import Throttle
from ._types import MAX_TIMEOUT_MS, TIMEOUT_HEADER, Fields, Job, decode_job

# A stop waits for the pending receive, because jobs in an abandoned response would lose an attempt.
# A lease is certain only from its request on, so a receive also waits for at most half of the visibility.
RECEIVE_WAIT = 2
MIN_RECEIVE_WAIT = 0.25
OVERLOAD_BACKOFF = 8  # multiplies the pauses between receives that an overloaded broker has refused
MAX_RECEIVE = 1000
MAX_SETTLE = 250  # with results, a request stays below the 1 MiB that nginx allows by default
MAX_SETTLE_SIZE = 250_000  # characters of results and flows in a request; a larger one is sent alone
FAILURE_WAIT = 0.05  # seconds at most; see _time_to_gather
SETTLE_TRIES = 3  # at least, so that a late settlement gets past nodes that are down
# The broker answers LEASE_LOST alike in all these cases.
LEASE_ENDED = "the job was cancelled, purged or expired, or its lease ended; see its status"
LEAVE_TIMEOUT = 1.0
RECLAIM_PAUSE = 0.2
LIMIT_PAUSE = 0.5  # at most, between the tries of a settlement that a limit refuses
PROGRESS_INTERVAL = 1.0  # seconds between the extensions that report progress
MAX_START_WAIT = 600.0  # after which other workers get a job that a blocked event loop has not started
TICK = 0.05  # seconds between checks of the time and of a stop


def default_name() -> str:
    return f"{os.path.basename(sys.argv[0])[:30]}@{socket.gethostname()[:64]}:{os.getpid()}"


class Options:
    """The checked arguments of `work`, with durations in seconds."""

    def __init__(
        self,
        concurrency: int,
        timeout: Duration | None,
        drain_timeout: Duration,
        extend_for: Duration,
        create: bool,
        name: str | None,
        match: str | None,
        revision: int | None = None,
    ) -> None:
        self.concurrency = concurrency
        self.timeout = seconds(timeout or 0) or math.inf
        self.drain_timeout = seconds(drain_timeout)
        self.extend_for = seconds(extend_for)
        self.create = create
        self.match = match
        self.revision = revision
        self.name = name or default_name()
        if concurrency < 1 or min(self.timeout, self.drain_timeout, self.extend_for) < 0:
            raise ValueError("concurrency must be positive; timeout, drain_timeout and extend_for must not be negative")

    def timeout_of(self, job: Job) -> float:
        milliseconds = job._number_header(TIMEOUT_HEADER, MAX_TIMEOUT_MS)
        return milliseconds / 1000 if milliseconds else self.timeout


@dataclass(eq=False, slots=True)
class _Lease:
    run: Run
    receipt: str
    visibility: float
    response: int  # equal for jobs that arrived together
    asked_at: float  # when the request was sent that last gave it its length; the broker counts from no earlier
    renewed_at: float
    timeout: float = math.inf
    extend_until: float = 0
    start_by: float = 0  # while its lease still lasts, so that a job that never ran loses no attempt
    extending: bool = False
    decided: bool = False  # its outcome has been queued
    decided_at: float = 0
    at_limit: bool = False  # a limit has refused its settlement, so it is still extended
    cancelled_at: float = math.inf
    keep_until: float = 0  # how long requests are repeated although the lease may have run out; 0 = it was given up
    reclaim: bool = False  # it has run out during an outage, so its requests ask for the job back
    progress: str | None = None  # the text of its last extension
    progress_at: float = 0  # no new text is sent before then

    def limit_from(self, now: float, timeout: float, extend_for: float) -> None:
        """Sets the time limits of a job whose handler is about to start."""
        if extend_for and timeout < math.inf:  # a job that may run for an hour needs its lease for an hour
            extend_for = max(extend_for, timeout)
        self.timeout = timeout
        self.extend_until = self.keep_until = now + extend_for
        self.start_by = now + max(min(timeout, extend_for, MAX_START_WAIT), self.visibility / 2)

    def has_new_progress(self, now: float) -> bool:
        return self.run.job._progress.text != self.progress and self.progress_at <= now < self.extend_until

    def overdue(self, now: float) -> bool:
        return now >= self.renewed_at + self.visibility

    def kept_overdue(self, now: float) -> bool:
        """Whether the worker still wants the job, although the lease may have run out."""
        return self.asked_at + self.visibility <= now < self.keep_until

    def same_job(self, job: Job) -> bool:
        return (job.partition, job.offset) == (self.run.job.partition, self.run.job.offset)

    def __str__(self) -> str:
        return label(self.run.job)


@dataclass(slots=True)
class _Entry:
    lease: _Lease
    outcome: Outcome
    tries: int = 0
    due: float = 0
    reclaimed: bool = False  # its last try asked for the job back
    beside_receive: bool = False  # its last try may have met a redelivery of the job to this worker
    limited_at: float | None = None  # when a limit first refused it

    def pause(self) -> float:
        """Returns the time until its next try."""
        return min(TICK * 2.0 ** min(self.tries - 1, 5), self.lease.visibility / 10)


class _Outbox:
    """What one thread has to send. Entries that arrive during a request form the next one."""

    def __init__(self, lock: threading.RLock) -> None:
        self.entries: list[_Entry] = []
        self.changed = threading.Condition(lock)

    def add(self, entry: _Entry) -> None:
        self.entries.append(entry)
        self.changed.notify()

    def take(self, now: float) -> list[_Entry]:
        due = [entry for entry in self.entries if entry.due <= now]
        sizes = itertools.accumulate(entry.outcome.size for entry in due[:MAX_SETTLE])
        count = max(1, sum(size <= MAX_SETTLE_SIZE for size in sizes))
        self.entries = due[count:] + [entry for entry in self.entries if entry.due > now]
        return due[:count]


class Worker:
    def __init__(
        self, transport: Transport, topic: str, queue: str, runner: Runner, options: Options, stop: Callable[[], bool]
    ) -> None:
        self._transport = transport
        self._queue = queue
        self._path = topic_path(topic, "queues", queue)
        self._runner = runner
        self._options = options
        self._stop = stop
        self._lock = threading.RLock()
        self._has_room = threading.Condition(self._lock)
        self._settlements = _Outbox(self._lock)
        self._extensions = _Outbox(self._lock)  # apart, so that a slow settlement costs no other job its lease
        self._part_readers = Threads("millrace-parts")
        self._running: set[_Lease] = set()  # each has a slot
        self._abandoned: set[_Lease] = set()  # cancelled, but their handlers have not ended
        self._hung: set[_Lease] = set()  # those of them that have outlasted their grace, and lost their slots
        self._unsettled: set[_Lease] = set()  # their outcomes are on their way; each has a slot
        self._redelivered: set[_Lease] = set()  # those of them that return a job which the worker has already
        self._contested: set[_Lease] = set()  # see _may_reclaim
        self._slots = options.concurrency
        self._responses = 0
        self._requested = 0  # slots of jobs that a receive may bring
        self._receives = 0  # requests under way that may bring jobs
        self._throttle = Throttle()
        self._keeper: Keeper | None = None
        self._tick = TICK
        self._receive_wait: float = RECEIVE_WAIT  # until the visibility is known
        self._drain_ends: float | None = None
        self._finished = False
        self.failure: Exception | None = None

    def start(self, access: Access, on_end: Callback) -> None:
        if self._runner.shares_gil and self._options.extend_for:
            # The next jobs can arrive before all settlements of the last ones are final.
            self._keeper = Keeper(access, self._path, rows=2 * self._slots)

        def run() -> None:
            self._guard(self._supervise)
            if self._keeper:
                with self._lock:
                    self._keeper.close()
            self._leave()
            self._runner.close()
            self._part_readers.close()
            on_end()

        spawn("millrace-worker", run)

    def _leave(self) -> None:
        """Tells the broker that this worker has stopped. If that fails, the broker finds out by its silence."""
        request = Request("POST", self._path + "/leave", {"consumer": self._options.name}, reserved=True)
        with contextlib.suppress(MillraceError), time_limit(LEAVE_TIMEOUT):
            self._transport.send_once(request)

    def interrupt(self) -> None:
        """Starts the drain, or ends one that has started."""
        with self._lock:
            self.drain(0 if self._stopping() else self._options.drain_timeout)

    def drain(self, timeout: float) -> None:
        with self._lock:
            if self._drain_ends is None:
                log.info("stopping; %d jobs are running", len(self._running))
                self._drain_ends = math.inf
            self._drain_ends = min(self._drain_ends, time.monotonic() + timeout)
            self._has_room.notify()

    def _stopping(self) -> bool:
        if self._drain_ends is None and self._stop():
            self.drain(self._options.drain_timeout)
        return self._drain_ends is not None

    def _drain_over(self, now: float) -> bool:
        return self._drain_ends is not None and now >= self._drain_ends

    def _guard(self, function: Callback) -> None:
        try:
            function()
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        # Logged as well, because nobody may look at the task or thread of a worker inside a server.
        log.error("the worker stops: %s", error)
        self.failure = self.failure or error
        self.drain(self._options.drain_timeout)

    def _supervise(self) -> None:
        try:
            while not self._runner.ready() and not self._stopping():
                time.sleep(TICK)
            spawn("millrace-settle", lambda: self._send(self._settlements))
            spawn("millrace-extend", lambda: self._send(self._extensions))
            receiver = spawn("millrace-receive", lambda: self._guard(self._receive))
            while True:
                time.sleep(self._tick)
                if not self._stopping():
                    self._guard(self._runner.ready)
                with self._lock:
                    busy = self._check(time.monotonic()) or self._unsettled
                    if self._stopping() and not busy and not receiver.is_alive():
                        return
        finally:
            with self._lock:
                self._finished = True
                self._settlements.changed.notify()
                self._extensions.changed.notify()

    def _check(self, now: float) -> bool:
        """Acts on the deadlines that have passed, and returns whether a handler is still worth waiting for."""
        for lease in list(self._running):
            self._check_lease(lease, now)
        # By the clock, because the next try of such a settlement may take most of the lease, or get no answer.
        for lease in self._unsettled:
            is_due = lease.renewed_at + lease.visibility / 3 <= now < lease.extend_until
            if lease.at_limit and is_due and not lease.extending:
                self._extend(lease, now)
        hung = self._hung = {lease for lease in self._abandoned if self._is_hung(lease, now)}
        if (count := self._count_hung()) > self._options.concurrency and not self._stopping():
            detail = f"{count} handlers have not ended since they were cancelled, such as that of {next(iter(hung))}"
            self._fail(FinalError("HANDLERS_HUNG", detail + "; restart the process"))
        self._wake_receiver()
        if self._running or len(hung) < len(self._abandoned):
            return True
        return not self.failure and not self._drain_over(now) and any(not lease.decided for lease in hung)

    def _is_hung(self, lease: _Lease, now: float) -> bool:
        return now >= lease.cancelled_at + self._runner.grace

    def _count_hung(self) -> int:
        return len(self._hung)

    def _check_lease(self, lease: _Lease, now: float) -> None:
        if self._drain_over(now):
            self._cancel(lease, now)
            if now >= lease.cancelled_at + GRACE:
                log.warning("%s: released, although its handler has not ended", lease)
                self._abandon(lease, now, RELEASE)
                return
        elif lease.run.started is None:
            if now >= lease.start_by:
                log.warning("%s: released, because it could not start; is the event loop blocked?", lease)
                self._abandon(lease, now, RELEASE)
                return
        elif now >= lease.run.started + lease.timeout:
            reason = f"timed out after {lease.timeout:g}s"
            log.warning("%s failed: %s", lease, reason)
            self._abandon(lease, now, Outcome("nack", reason=reason))
            return
        if lease.extending:  # during an outage, the handler goes on until the broker answers
            if lease.overdue(now) and now >= lease.keep_until:
                self._lose(lease, now, "the broker cannot be reached, and extend_for has passed")
            return
        extend_at = lease.renewed_at + lease.visibility / 3
        extension_due = extend_at <= now and extend_at < lease.extend_until
        if extension_due or lease.has_new_progress(now):
            self._extend(lease, now)
        elif lease.overdue(now):
            self._lose(lease, now, "extend_for has passed")

    def _tell_keeper(self, lease: _Lease) -> None:
        """Is called whenever the times of a lease have changed."""
        if not self._keeper:
            return
        since = lease.decided_at if lease.decided else (lease.run.started or time.monotonic())
        busy_until = min(lease.keep_until, since + lease.timeout)
        # A handler that outlasts its timeout loses its job, although nothing can stop it.
        until = lease.keep_until if lease.decided else busy_until
        if until and (lease in self._running or lease in self._unsettled):
            due = lease.renewed_at + lease.visibility / 2
            running = not lease.decided
            row = Row(until, due, lease.visibility, busy_until, running, lease.reclaim, lease.receipt.encode())
            self._keeper.note(lease, row)
        else:
            self._keeper.forget(lease)

    def _extend(self, lease: _Lease, now: float) -> None:
        """Every extension repeats the progress, which a new leader has lost."""
        lease.extending = True
        if lease.progress_at <= now and lease.run.job._progress.text != lease.progress:
            lease.progress = lease.run.job._progress.text
            lease.progress_at = now + PROGRESS_INTERVAL
        outcome = Outcome("extend", visibility=encode_duration(lease.visibility), progress=lease.progress)
        self._extensions.add(_Entry(lease, outcome))

    def _lose(self, lease: _Lease, now: float, why: object) -> None:
        log.warning("%s: the lease is lost, so the handler is cancelled: %s", lease, why)
        lease.keep_until = 0
        lease.reclaim = False  # a cancelled handler may return without having done its work
        self._abandon(lease, now, None)
        self._tell_keeper(lease)

    def _cancel(self, lease: _Lease, now: float) -> None:
        if lease.cancelled_at == math.inf:
            lease.cancelled_at = now
            self._cancel_handler(lease, now)

    def _cancel_handler(self, lease: _Lease, now: float) -> None:
        self._runner.cancel(lease.run)

    def _abandon(self, lease: _Lease, now: float, outcome: Outcome | None) -> None:
        self._cancel(lease, now)
        self._running.remove(lease)
        self._abandoned.add(lease)
        if outcome:
            self._decide(lease, outcome)

    def _decide(self, lease: _Lease, outcome: Outcome) -> None:
        if not lease.decided:
            self._mark_decided(lease)
            self._settlements.add(_Entry(lease, outcome))

    def _mark_decided(self, lease: _Lease) -> None:
        lease.decided = True
        lease.decided_at = time.monotonic()
        self._unsettled.add(lease)
        if lease.keep_until:  # the outcome of a job that has used up extend_for still waits for the broker
            lease.keep_until = lease.decided_at + self._options.extend_for
            self._tell_keeper(lease)

    def _handler_ended(self, lease: _Lease, outcome: Outcome, own_thread: bool = False) -> None:
        with self._lock:
            failed = outcome.action == "nack" and outcome.delay is None
            if failed and lease in self._running and self._drain_over(time.monotonic()):
                log.warning("%s: released, because the worker has stopped", lease)
                outcome = RELEASE
            # With one slot, no job can start before this one is settled. Doing that here saves two thread switches.
            direct = own_thread and self._slots == 1 and lease in self._running
            if direct:
                self._mark_decided(lease)
            else:
                self._decide(lease, outcome)
            self._running.discard(lease)
            if lease in self._abandoned:
                self._abandoned.remove(lease)
                self._hung.discard(lease)
                self._wake_receiver()
        if direct:
            self._guard(lambda: self._send_batch(self._settlements, [_Entry(lease, outcome)]))

    def _room(self, settling: int = 0) -> int:
        """Returns how many jobs to ask for in a request that settles some."""
        if self._stopping() or self._contested:
            return 0
        handlers = len(self._running) + len(self._abandoned) - len(self._hung)
        used = handlers + self._requested + len(self._unsettled) - settling + self._runner.unusable_slots()
        return max(0, min(self._slots - used, MAX_RECEIVE))

    def _wake_receiver(self) -> None:
        if self._room():
            self._has_room.notify()

    def _receive(self) -> None:
        pauses = backoff()
        setup: Fields = {
            "create": self._options.create,
            "match": self._options.match,
            "revision": self._options.revision,
        }
        while True:
            with self._lock:
                while not (room := self._room()):
                    if self._stopping():
                        return
                    self._has_room.wait()
                self._requested += room
                self._receives += 1
                # A long poll that is interrupted would check the filter again, which may have been changed meanwhile.
                wait = 0 if setup.get("match") else self._receive_wait
            body = {"max": room, "wait": f"{wait:g}s", "consumer": self._options.name, **setup}
            request = Request("POST", self._path + "/receive", body, wait=RECEIVE_WAIT)
            sent_at = time.monotonic()
            answer: Fields = {}
            try:
                answer = parse(self._transport.send_once(request).body)
                pauses = backoff()
                setup = {"create": False}  # recreating a deleted queue would run all jobs of the topic again
            except MillraceError as error:
                if not error.retriable:
                    raise
                log.warning("cannot receive jobs, retrying: %s", error)
                pause = next(pauses) * (OVERLOAD_BACKOFF if suggests_overload(error) else 1)
                with self._lock:
                    self._has_room.wait_for(self._stopping, pause)
            with self._lock:
                self._requested -= room
                self._receives -= 1
                self._accept(answer, sent_at)

    def _accept(self, answer: Fields, sent_at: float) -> None:
        now = time.monotonic()
        leased_at = min(now, sent_at + self._receive_wait)  # the answer may have arrived while the process was blocked
        if visibility := answer.get("visibility_seconds", 0):
            self._receive_wait = min(max(visibility / 2, MIN_RECEIVE_WAIT), RECEIVE_WAIT)
        self._responses += 1
        messages = answer.get("messages") or ()
        retries = any(m["attempt"] > 1 for m in messages)
        overdue = [held for held in self._running | self._unsettled if held.kept_overdue(now)] if retries else []
        accepted = []
        for m in messages:
            job = decode_job(m, self._queue)
            self._tick = min(TICK, visibility / 10)
            run = Run(job, leased_until=sent_at + visibility)
            lease = _Lease(run, m["receipt"], visibility, self._responses, sent_at, leased_at)
            if earlier := next((held for held in overdue if held.same_job(job)), None):
                log.info("%s: released, because the worker has this job from before an outage", lease)
                self._redelivered.add(lease)
                self._contested.add(earlier)
            if earlier or self._stopping():
                self._decide(lease, RELEASE)
                continue
            lease.limit_from(now, self._options.timeout_of(job), self._options.extend_for)
            self._running.add(lease)
            self._tell_keeper(lease)
            accepted.append(lease)
        for lease in accepted:  # only now, because the first handler may take the GIL at once
            self._start(lease, needs_parts=is_callback(lease.run.job))

    def _start(self, lease: _Lease, needs_parts: bool) -> None:
        try:
            if needs_parts:
                self._part_readers.submit(lambda: self._start_callback(lease))
            else:
                self._run(lease)
        except RuntimeError as error:  # no thread can be started
            self._fail(error)
            self._handler_ended(lease, RELEASE)

    def _run(self, lease: _Lease) -> None:
        self._runner.start(lease.run, functools.partial(self._handler_ended, lease))

    def _start_callback(self, lease: _Lease) -> None:
        """Reads the parts first, so that a handler on an event loop or in a child process needs no request."""
        job = lease.run.job
        try:
            parts = read_parts(self._transport, self._path, job)
        except Exception as error:
            problem = f"cannot read the parts of the batch: {error}"
            if isinstance(error, MillraceError) and error.retriable:  # an outage must not use up its attempts
                log.warning("%s: %s", lease, problem)
                self._handler_ended(lease, raised(job, Snooze(1, problem)))
            else:
                self._handler_ended(lease, raised(job, RuntimeError(problem)))
            return
        with self._lock:
            if job.cancelled.is_set():
                self._handler_ended(lease, RELEASE)
                return
            lease.run.job = replace(job, parts=parts)
            self._start(lease, needs_parts=False)

    def _send(self, outbox: _Outbox) -> None:
        while self._send_next(outbox):
            pass

    def _send_next(self, outbox: _Outbox) -> bool:
        with self._lock:
            while not self._finished:
                now = time.monotonic()
                wait = self._time_to_gather(outbox, now)
                if not wait and outbox.entries and (batch := outbox.take(now)):
                    break
                outbox.changed.wait(wait or (TICK if outbox.entries else None))
            if self._finished:
                return False
        self._guard(lambda: self._send_batch(outbox, batch))
        return True

    def _time_to_gather(self, outbox: _Outbox, now: float) -> float:
        """Returns how long settlements still wait for handlers that have failed and are logging that.

        Such handlers take turns to format their tracebacks, so each would otherwise get its own request.
        """
        has_failure = any(entry.outcome.action == "nack" for entry in outbox.entries)
        if not has_failure or not any(lease.run.failing for lease in self._running):
            return 0
        first = outbox.entries[0].lease
        return max(0, first.decided_at + min(FAILURE_WAIT, first.visibility / 10) - now)

    def _send_batch(self, outbox: _Outbox, batch: list[_Entry]) -> None:
        settling = outbox is self._settlements
        with self._lock:
            # New jobs take over the slots of these. A retry asks for none, because a lost answer costs them an attempt.
            refill = settling and not any(entry.tries for entry in batch)
            room = self._room(len(batch)) if refill else 0
            extra = max(0, room - len(batch))
            self._requested += extra
            self._receives += bool(room)
            for entry in batch:
                entry.reclaimed = entry.lease.reclaim
                entry.beside_receive = bool(self._receives or self._redelivered)
        items = [Item(entry.lease.receipt, entry.outcome, entry.reclaimed) for entry in batch]
        receive = {"max": room, "consumer": self._options.name} if room else {}
        timeout = max(batch[0].lease.visibility / 3, 1)  # leaves a hung node before the lease ends
        sent_at = time.monotonic()
        errors, answer = settle(self._transport, self._path, items, receive, timeout)
        with self._lock:
            now = time.monotonic()
            for entry, error in zip(batch, errors, strict=True):
                entry.tries += 1
                if self._may_reclaim(entry, error, now):
                    entry.due = now + (RECLAIM_PAUSE if entry.reclaimed else 0)
                    outbox.add(entry)
                    continue
                if settling and error and error.code in LIMIT_CODES and self._limited(entry, error, now):
                    outbox.add(entry)
                    continue
                if not (self._settled(entry, error, now) if settling else self._extended(entry, error, sent_at, now)):
                    entry.due = now + entry.pause()
                    outbox.add(entry)
            self._requested -= extra
            self._receives -= bool(room)
            self._accept(answer, sent_at)
            self._wake_receiver()

    def _may_reclaim(self, entry: _Entry, error: MillraceError | None, now: float) -> bool:
        """Returns whether to ask again for a job whose lease has run out during an outage.

        The refusal of a reclaim is final, unless one of the worker's own receives may have held the job just then.
        So that the next try is certain, no further receive starts while a lease is contested.
        """
        lease = entry.lease
        self._contested.discard(lease)
        superseded = entry.outcome.action == "extend" and lease.decided
        if not error or error.code != "LEASE_LOST" or superseded:
            return False
        overtaken = lease.reclaim and not entry.reclaimed  # an extension may have reclaimed the job meanwhile
        uncertain = not entry.reclaimed or entry.beside_receive
        if not (overtaken or (uncertain and lease.kept_overdue(now))):
            return False
        lease.reclaim = True
        self._contested.add(lease)
        return True

    def _extended(self, entry: _Entry, error: MillraceError | None, sent_at: float, now: float) -> bool:
        """Takes the answer to an extension, and returns whether it is final."""
        lease = entry.lease
        if error is None:
            lease.asked_at = lease.renewed_at = sent_at
            lease.run.leased_until = sent_at + lease.visibility
            lease.extending = False
            self._tell_keeper(lease)
        elif lease in self._running:
            if error.retriable:  # _check_lease ends that
                return False
            self._lose(lease, now, LEASE_ENDED if error.code == "LEASE_LOST" else error)
        elif error.retriable and lease.at_limit and lease in self._unsettled:
            return False
        else:
            lease.extending = lease.at_limit = False  # _limited may ask again
        return True

    def _limited(self, entry: _Entry, error: MillraceError, now: float) -> bool:
        """Takes the refusal of a settlement by a limit, and returns whether it has planned the next try."""
        lease = entry.lease
        if self._throttle.take_log_turn(now):
            log.warning("%s: delayed, without using an attempt: %s%s", lease, LIMIT_PREFIX, error)
        if entry.limited_at is None:
            entry.limited_at = now
        keeps_lease = now < min(lease.extend_until, lease.keep_until) and not self._drain_over(now)
        if entry.outcome.needs_room:
            self._throttle.refused(now)
            if not (keeps_lease and self._throttle.may_wait(entry.limited_at, now)):
                reason = LIMIT_PREFIX + without_detail(error)
                entry.outcome = raised(lease.run.job, Snooze(self._throttle.delay(now), reason))
                return True
        if not keeps_lease:
            return False
        lease.at_limit = True
        entry.due = now + min(entry.pause(), LIMIT_PAUSE)
        return True

    def _settled(self, entry: _Entry, error: MillraceError | None, now: float) -> bool:
        """Takes the answer to a settlement, and returns whether it is final."""
        lease, action = entry.lease, entry.outcome.action
        if error:
            if entry.outcome.flow and not error.retriable and error.code != "LEASE_LOST":
                entry.outcome = refused_flow(error)
                log.error("%s failed: %s", lease, entry.outcome.reason)
                return False
            if action == "ack" and entry.outcome != ACK and error.status in (400, 413):
                log.error("%s: the job is acked without its result: %s", lease, error)
                entry.outcome = refused_result(entry.outcome, error)
                return False
            late = self._drain_over(now) or (lease.overdue(now) and now >= lease.keep_until)
            if error.retriable and not (late and entry.tries >= SETTLE_TRIES):
                return False
            if error.code != "LEASE_LOST":
                log.warning("%s: %s is not confirmed, so the job may run again: %s", lease, action, error)
            elif entry.tries > 1:
                log.warning("%s: %s is refused; unless an earlier try took effect, %s", lease, action, LEASE_ENDED)
            else:
                log.warning("%s: %s is refused: %s", lease, action, LEASE_ENDED)
        elif entry.limited_at is not None and entry.outcome.needs_room:
            self._throttle.accepted()
        self._unsettled.remove(lease)
        self._redelivered.discard(lease)
        self._tell_keeper(lease)
        return True


NewWorker = Callable[[Transport, Callable[[], bool]], Worker]
"""Creates a worker from the client's transport, and a test for whether to stop."""
