"""The blocking client."""

import contextlib
import functools
import json
import math
import os
import string
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from ssl import SSLContext
from typing import Any, Literal, Self, Unpack, overload
from urllib.parse import quote

from . import _admin
from ._admin import QueueInfo, Redriven, ScheduleInfo, TopicInfo
from ._ask import AskOptions, Question, answer_of
from ._declarations import is_complete, send_change, warn_of_kept
from ._durations import Duration, encode_duration, seconds
from ._environment import Access, resolve
from ._errors import MillraceError, says_exists
from ._follow import Pages, read_through_outage
from ._hook import Hook, publishing
from ._http import POOL_SIZE, Request, Transport, parse, time_left, time_limit, topic_path
from ._pool import Pool, Processes
from ._positions import Position, encode_position
from ._publisher import Call, Publisher, publishing_many
from ._rewind import Rewound, WithdrawnRewind, decode_rewound
from ._runner import Handler, LocalRunner
from ._sets import SetHandler, SetOptions, SetWorker
from ._settings import DURATION_SETTINGS
from ._signals import stop_on_signal
from ._threads import Threads, log
from ._types import (
    ID,
    PAGE_LIMIT,
    Fields,
    Key,
    Outgoing,
    Page,
    Priority,
    Published,
    Status,
    decode_page,
    encode,
    encode_headers,
    encode_key,
)
from ._waiter import Asked, JobName, OnProgress, Wait, Waiter, selector, status_request
from ._worker import NewWorker, Options, Worker


class Session:
    """A client's connections, threads and locks in one process."""

    def __init__(self, access: Access, timeout: float) -> None:
        self.access = access
        self.http = transport = Transport(access.urls, access.authorization, access.tls, timeout)
        self.publisher = Publisher(transport)
        self.waiter = Waiter(transport)
        self.calls = Threads("millrace-call", limit=POOL_SIZE)  # for AsyncClient
        self.waiting_reads = Threads("millrace-read")

    def close(self) -> None:
        for part in self.publisher, self.http, self.waiter, self.calls, self.waiting_reads:
            part.close()


class Client:
    """Threads and forked processes can share it. The environment supplies `urls`, `token` and `ssl` by default."""

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ssl: SSLContext | None = None,
        timeout: Duration = 30,
        hook: Hook | None = None,
    ) -> None:
        self._access: Callable[[], Access] = functools.partial(resolve, urls, token, ssl)
        self._timeout = seconds(timeout)
        self._new_session()  # checks the arguments
        self._hook = hook
        self._sessions: dict[int, Session] = {}  # by process ID

    def _new_session(self) -> Session:
        return Session(self._access(), self._timeout)

    def _session(self) -> Session:
        """Created at the first call in each process, which is also after gevent has patched the standard library."""
        pid = os.getpid()
        return self._sessions.get(pid) or self._sessions.setdefault(pid, self._new_session())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Waits for the publishes under way, and closes idle connections and threads. A later call opens new ones."""
        if session := self._sessions.pop(os.getpid(), None):
            session.close()

    def publish(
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
        return self._publish(topic, message)

    def _publish(self, topic: str, message: Outgoing) -> Published:
        with publishing(self._hook, topic, [message]) as (message,):
            return self._session().publisher.run(Call.of_one(topic, message)).one()

    def publish_many(self, topic: str, values: Iterable[object], *, ids: Iterable[ID] | None = None) -> list[Published]:
        """Stores values, or `Outgoing` messages, in order. If any of them fails, it raises BatchError."""
        with publishing_many(self._hook, topic, values, ids) as messages:
            return self._session().publisher.run(Call.of_many(topic, messages)).many()

    def ensure_topic(
        self, /, topic: str, *, revision: int | None = None, complete: bool = False, **settings: Duration | int | bool
    ) -> TopicInfo:
        """Creates the topic, or changes the given settings, such as partitions=8 or retention=timedelta(days=30).

        A change needs the right alter. Partitions cannot be removed.
        `revision` is as for `ensure_queue`. With it, or with `complete`, other settings return to the broker's
        defaults, unless that would remove or move messages.
        """
        if revision is not None:
            settings["revision"] = revision
        return _admin.ensure_topic(self._session().http, topic, encode_settings(settings), complete)

    def ensure_queue(
        self,
        /,
        topic: str,
        queue: str,
        *,
        start: Position | None = None,
        dead_letter: str | None = None,
        match: str | None = None,
        revision: int | None = None,
        complete: bool = False,
        **settings: Duration | int | bool,
    ) -> int | None:
        """Creates the queue, or changes the given settings, such as visibility="2m" or max_attempts=10.

        A new queue begins at `start`: by default the oldest message, or where a removed queue of that name has ended.
        `dead_letter` is the topic for dead jobs, or "-" to discard them.
        `match` is a filter, such as "type=order.refunded,payment.*", or "-" to remove it.
        `revision` numbers this declaration, from 1. If the queue has a higher number, nothing changes and a warning is
        logged. With a revision, the result is the number in force.
        With a higher `revision`, or with `complete` and no revision, the settings, filter and dead-letter topic that
        the call omits return to their defaults.
        """
        if revision is not None:
            settings["revision"] = revision
        complete = is_complete(settings, complete)
        body = {"settings": encode_settings(settings), "dead_letter": dead_letter, "match": match}
        http = self._session().http
        creation = {**body, "name": queue, "from": encode_position(start), "if_missing": True}
        try:
            answer = parse(http.send(Request("POST", topic_path(topic, "queues"), creation)).body) or {}
            needs_change = complete
        except MillraceError as error:
            if not says_exists(error):
                raise
            needs_change = True
        if needs_change:
            answer = send_change(http, topic_path(topic, "queues", queue), body, complete)
        if complete:
            warn_of_kept(f"queue {queue} of {topic}", answer)
        if warning := answer.get("warning"):
            log.warning("queue %s of %s: %s", queue, topic, warning)
        return None if revision is None else revision_in_force(answer)

    def describe_queue(self, topic: str, queue: str) -> QueueInfo:
        """Returns the queue's settings, counts, number of workers and diagnosis.

        `acked`, `dead` and `expired` are totals over the queue's life, so a redrive does not lower `dead`.
        """
        return _admin.describe_queue(self._session().http, topic, queue)

    def pause_queue(self, topic: str, queue: str, *, wait: bool = False, timeout: Duration | None = None) -> None:
        """Starts no further job until `resume_queue`. Running jobs can finish.

        With `wait` it returns when no job is leased, or raises TimeoutError. The queue then stays paused.
        """
        if not isinstance(wait, bool) or (timeout is not None and not wait):
            raise TypeError("to limit the wait, give wait=True and a timeout")
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout)
        http = self._session().http
        http.send(Request("POST", topic_path(topic, "queues", queue, "pause")))
        if wait:
            _admin.await_no_lease(http, topic, queue, deadline)

    def resume_queue(self, topic: str, queue: str) -> None:
        """Ends a pause."""
        self._session().http.send(Request("POST", topic_path(topic, "queues", queue, "resume")))

    def redrive_queue(
        self,
        topic: str,
        queue: str,
        *,
        reason: str | None = None,
        contains: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        limit: int | None = None,
        preview: bool = False,
    ) -> Redriven:
        """Returns the queue's dead letters to this queue only.

        `reason` is a regular expression for "reason: error", and `contains` is text in the error or the message.
        `since` and `until` limit the time at which a job died. With `preview`, the letters are only counted.
        """
        times = {"since": _admin.encode_time("since", since), "until": _admin.encode_time("until", until)}
        selection = {"reason": reason, "contains": contains, **times, "limit": limit, "preview": preview}
        return _admin.redrive_queue(self._session().http, topic, queue, selection)

    def rewind_queue(
        self, topic: str, queue: str, to: Position, *, partition: int | None = None, preview: bool = False
    ) -> Rewound:
        """Delivers the queue's messages from `to` again: "start", an offset, "-24h" or an aware datetime.

        The queue's present filter applies. In each partition, the replay begins when the running jobs have ended.
        """
        body = {"to": encode_position(to), "partition": partition, "preview": preview}
        request = Request("POST", topic_path(topic, "queues", queue, "rewind"), body)
        return decode_rewound(parse(self._session().http.send(request, idempotent=preview).body))

    def withdraw_rewind(
        self, topic: str, queue: str, *, partition: int | None = None, preview: bool = False
    ) -> WithdrawnRewind:
        """Cancels a rewind that waits, and takes the finished jobs that wait for their replay out of the queue.

        Leased, unfinished and new jobs stay.
        """
        body = {"partition": partition, "preview": preview}
        request = Request("POST", topic_path(topic, "queues", queue, "withdraw-rewind"), body)
        answer = parse(self._session().http.send(request, idempotent=preview).body)
        return WithdrawnRewind(answer["waiting"], answer["messages"])

    def filter_backlog(self, topic: str, queue: str, *, dry_run: bool = False) -> int:
        """Discards the waiting jobs that do not match the queue's filter, and returns their number.

        They get no dead letters. Pause the queue before you narrow its filter, or they become dead letters first.
        With `dry_run`, they are only counted.
        """
        request = Request("POST", topic_path(topic, "queues", queue, "filter-backlog"), {"dry_run": dry_run})
        return int(parse(self._session().http.send(request, idempotent=True).body)["filtered"])

    def ensure_schedule(
        self,
        topic: str,
        name: str,
        value: object = b"",
        *,
        cron: str | None = None,
        zone: str | None = None,
        every: Duration | None = None,
        missed: Literal["latest", "all", "skip"] | None = None,
        key: Key | None = None,
        priority: Priority | None = None,
        headers: Mapping[str, str | bytes] | None = None,
        revision: int | None = None,
    ) -> int | None:
        """Creates or updates a recurring message of an existing topic. Give either `cron` or `every`.

        `revision` and the result are as for `ensure_queue`.
        """
        times = {"cron": cron, "zone": zone, "every": encode_duration(every), "missed": missed}
        message = {
            "value_base64": encode(value),
            "key_base64": None if key is None else encode_key(key),
            "headers": encode_headers(headers or {}),
            "priority": priority,
        }
        answer = self.request("PUT", topic_path(topic, "cron", name), {**times, **message, "revision": revision})
        if revision is None:
            return None
        if warning := answer.get("warning"):
            log.warning("schedule %s of %s: %s", name, topic, warning)
        return int(answer["schedule"]["revision"])

    def list_schedules(self, topic: str) -> list[ScheduleInfo]:
        """Returns the topic's recurring messages, in the order of their names."""
        return list(_admin.list_schedules(self._session().http, topic))

    def run_schedule(self, topic: str, name: str) -> Published:
        """Publishes a recurring message once, now. The schedule may be paused, and it does not change."""
        answer = self.request("POST", topic_path(topic, "cron", name, "run"))
        return Published(answer["partition"], answer["offset"], topic_id=answer["topic_id"])

    def delete_schedule(self, topic: str, name: str, *, revision: int | None = None) -> bool:
        """Deletes a recurring message, and returns False if there is none.

        With `revision`, lower revisions cannot create it again, and False can also mean that a higher one keeps it.
        """
        return _admin.delete_schedule(self._session().http, topic, name, revision)

    def read(
        self,
        topic: str,
        *,
        cursor: str | None = None,
        start: Position = "start",
        limit: int = PAGE_LIMIT,
        wait: Duration = 0,
    ) -> Page:
        """Returns the messages after `cursor`, or without one, from `start`."""
        query = {
            "cursor": cursor or None,
            "from": encode_position(start),
            "limit": limit,
            "wait": encode_duration(wait),
        }
        request = Request("GET", topic_path(topic, "messages"), query=query, wait=max(0, seconds(wait)))
        r = self._session().http.send(request)
        return Page(
            decode_page(r.body),
            r.headers[b"millrace-cursor"].decode(),
            r.headers.get(b"millrace-more") == b"true",
        )

    def follow(
        self, topic: str, *, cursor: str | None = None, start: Position = "start", limit: int = PAGE_LIMIT
    ) -> Iterator[Page]:
        """Yields pages of messages as they arrive, and outlasts outages. After an exception it can be continued."""
        return Pages(self._follower(topic, start, limit), cursor)

    def _follower(self, topic: str, start: Position, limit: int) -> Callable[[str | None], Page]:
        def read(cursor: str | None, wait: int) -> Page:
            return self.read(topic, cursor=cursor, start=start, limit=limit, wait=wait)

        return functools.partial(read_through_outage, read)

    def status(self, topic: str, queue: str, job: JobName, *, follow: bool = False) -> Status:
        """Returns the status of a job, which is given by its position or its ID.

        With `follow` it answers as `wait` does: for the last job that chains, replacements and redrives lead to.
        """
        query = {**selector(job), "follow": "true"} if follow else selector(job)
        return Status._decode(parse(self._session().http.send(status_request(topic, queue, query)).body))

    def cancel(self, topic: str, queue: str, job: JobName) -> Status:
        """Ends a job, or its flow, in any state. Returns the status: cancelled, or the state of an earlier end."""
        request = Request("POST", topic_path(topic, "queues", queue, "job", "cancel"), selector(job))
        return Status._decode(parse(self._session().http.send(request, idempotent=True).body))

    def wait(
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

        Meanwhile `on_progress` gets the status whenever its state or progress has changed, on the caller's thread.
        With `require_worker` it raises NoWorkerError at once if the job has not ended and the queue has no worker.
        """
        deadline = math.inf if timeout is None else time.monotonic() + seconds(timeout)
        if require_worker:
            _admin.require_worker(self._session().http, topic, queue, job, deadline)
        changed = threading.Event()
        wait = Wait(topic, queue, job, changed.set, on_progress)
        waiter = self._session().waiter
        try:
            waiter.add(wait)
            while (left := deadline - time.monotonic()) > 0:
                changed.wait(left if left < threading.TIMEOUT_MAX else None)
                changed.clear()
                if wait.ended:
                    break
                wait.report_progress()
        finally:
            waiter.remove(wait)
        return wait.status()

    @overload
    def ask(self, topic: str, queue: str, value: object, **options: Unpack[AskOptions]) -> bytes: ...

    @overload
    def ask[T](
        self, topic: str, queue: str, value: object, *, returns: type[T], **options: Unpack[AskOptions]
    ) -> T: ...

    def ask(
        self, topic: str, queue: str, value: object, *, returns: object = bytes, **options: Unpack[AskOptions]
    ) -> Any:
        """Publishes a question as a job, and returns what the queue's handler returns for it.

        `returns` is `bytes`, `str`, or the type of a JSON answer, such as a dataclass or `list[int]`.
        A failure raises CallFailed, and leaves no dead letter. The job has one attempt, unless `max_attempts` is given.
        After `timeout`, by default 30 s, it raises TimeoutError, and the job no longer starts.

        It needs the rights to write to the topic and to describe the queue, which show no other caller's answers.
        """
        question = Question(topic, queue, value, options)
        with time_limit(question.timeout):
            job = question.job(self._publish(topic, question.message))
            left = max(0, time_left())
        try:
            status = self.wait(topic, queue, job, timeout=left)
        except TimeoutError:
            raise question.unanswered() from None
        except BaseException:  # such as KeyboardInterrupt or gevent.Timeout
            self._withdraw(question, job)
            raise
        return answer_of(status, returns)

    def _withdraw(self, question: Question, job: Asked) -> None:
        session = self._session()
        session.calls.submit(lambda: question.withdraw(session.http, job))

    def work(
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
        stop: threading.Event | None = None,
    ) -> None:
        """Runs jobs until `stop` is set, or without it until SIGTERM or SIGINT, and then drains."""
        options = Options(concurrency, timeout, drain_timeout, extend_for, create, name, match, revision)
        hook = self._hook
        runner = Pool(handler, hook, concurrency, processes) if processes else LocalRunner(handler, hook)
        self._run_worker(lambda http, stopped: Worker(http, topic, queue, runner, options, stopped), stop)

    def work_many(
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
        stop: threading.Event | None = None,
    ) -> None:
        """Is like `work`, but calls the handler with a list of up to `size` jobs, collected for up to `wait`.

        The handler returns nothing, which acks all jobs, or a list with the result or the exception of each.
        """
        options = Options(concurrency, timeout, drain_timeout, extend_for, create, name, match, revision)
        sets = SetOptions(size, wait, concurrency)
        runner = LocalRunner(handler, None)
        hook = self._hook
        self._run_worker(
            lambda http, stopped: SetWorker(http, topic, queue, runner, options, stopped, sets, hook), stop
        )

    def _run_worker(self, new_worker: NewWorker, stop: threading.Event | None) -> None:
        ended = threading.Event()
        with contextlib.nullcontext(stop.is_set) if stop else stop_on_signal() as stopped:
            session = self._session()
            worker = new_worker(session.http, stopped)
            worker.start(session.access, ended.set)
            try:
                while not ended.wait(0.25):  # a signal that another thread got is handled only when this one wakes
                    pass
            except BaseException:  # such as KeyboardInterrupt, if `stop` is given
                worker.interrupt()
                ended.wait()
                raise
        if worker.failure:
            raise worker.failure

    def request(
        self, method: Literal["GET", "POST", "PUT", "PATCH", "DELETE"], path: str, body: Fields | None = None
    ) -> Any:
        """Calls any JSON route, such as /v1/topics. Only GET and PUT are repeated after a lost answer."""
        if not path.startswith("/"):
            raise ValueError("the path must start with /")
        if method.upper() not in ("GET", "POST", "PUT", "PATCH", "DELETE"):
            raise ValueError("the method must be GET, POST, PUT, PATCH or DELETE")
        request = Request(method.upper(), quote(path, safe=string.punctuation), body)
        response = self._session().http.send(request, idempotent=method in ("GET", "PUT"))
        return json.loads(response.body) if response.body else None


def encode_settings(settings: Mapping[str, Duration | int | bool]) -> Fields:
    return {name: _setting(name, value) for name, value in settings.items()}


def revision_in_force(answer: Fields) -> int:
    """Reads the revision of a topic or a queue; 0 if it has none."""
    return int(answer["settings"].get("revision", 0))


def is_revision(value: object) -> bool:
    """0 is refused, because it would remove the revision of a newer instance."""
    return type(value) is int and 1 <= value <= 2**53


def _setting(name: str, value: Duration) -> object:
    if name == "revision" and isinstance(value, str) and value.isdecimal():  # as in the settings that the broker lists
        value = int(value)
    if name == "revision" and not is_revision(value):
        raise MillraceError("BAD_REQUEST", "revision must be a whole number from 1 to 2^53", 400)
    if isinstance(value, timedelta) or (name in DURATION_SETTINGS and not isinstance(value, str | bool)):
        if seconds(value) < 0:
            raise MillraceError("BAD_REQUEST", f"{name} must not be negative", 400)
        return encode_duration(value)
    return value
