"""Waits for any number of jobs over a few connections."""

import contextlib
import copy
import itertools
import threading
import time
from collections.abc import Callable, Iterable
from typing import NamedTuple
from uuid import UUID

from ._connection import Cancelled, Scope
from ._errors import MillraceError, from_problem
from ._http import Request, Transport, backoff, parse, topic_path
from ._threads import Callback, Threads, log
from ._types import ID, Fields, Published, Status, present, to_ascii_json

MAX_STREAMS = 3  # besides full ones
MAX_JOBS = 5000  # of a stream
FEW_JOBS = 64  # cheap to ask for again
REPLACE_PAUSE = 0.025  # seconds
LONG_POLL = 20
SHORTEST_POLL = 1


class Asked(NamedTuple):
    """Names a call by its ID, which lets the caller read the answer without the right to read the topic."""

    partition: int
    topic_id: str | None
    id: str


JobName = Published | Status | ID | Asked
OnProgress = Callable[[Status], object]


def selector(job: JobName, id: str | None = None) -> Fields:
    """Returns the fields that name a job. `id` chooses among the messages that share a ticket."""
    if isinstance(job, str | int | UUID):
        return {"id": str(job)}
    if isinstance(job, Asked):
        return present(job._asdict())
    position: Fields = {"ticket": job.ticket, "id": id} if job.offset is None else {"offset": job.offset}
    topic_id = None if job.topic_id is None else str(job.topic_id)
    return present({"partition": job.partition, "topic_id": topic_id, **position})


def status_request(topic: str, queue: str, job: Fields, wait: int = 0) -> Request:
    return Request("GET", topic_path(topic, "queues", queue, "job"), query={**job, "wait": f"{wait}s"}, wait=wait)


def may_have_moved(status: Status) -> bool:
    """Reports whether a job was continued or replaced, or may have been redriven."""
    return status.continued or status.state == "dead" or status.superseded_by is not None


class Wait:
    """One call of `wait`. `wake` is called when it has ended, or has progress to report."""

    def __init__(self, topic: str, queue: str, job: JobName, wake: Callback, on_progress: OnProgress | None) -> None:
        self.topic = topic
        self.queue = queue
        self.wake = wake
        self.on_progress = on_progress
        self.select(selector(job))
        self._is_call = isinstance(job, Asked)
        self.group: _Group | None = None  # None once it has ended
        self.ended = False
        self.result: Status | Exception = TimeoutError("the job has not ended")
        self._latest: Status | None = None
        self._reported: Status | None = None

    def select(self, job: Fields) -> None:
        self.job = job
        self.json = to_ascii_json({"topic": self.topic, "queue": self.queue, **job})

    def advance(self, status: Status) -> None:
        """Takes a status that is not final. Later requests name its job, which may be a later step of a chain."""
        self.topic = status.topic or self.topic
        self.queue = status.queue or self.queue
        id = None if status.chained else self.job.get("id")
        if status.chained or not self._is_call:
            self.select(selector(status, id))
        if self.on_progress:
            self._latest = status
            self.wake()

    def report_progress(self) -> None:
        """Only the caller of `wait` calls it, so that a slow or failing callback affects no other wait."""
        latest = self._latest
        if self.on_progress and latest and latest != self._reported:
            self._reported = latest
            self.on_progress(latest)

    def status(self) -> Status:
        if isinstance(self.result, Exception):
            raise copy.copy(self.result)
        return self.result


class _Group:
    """The waits of a stream, or those that need one."""

    def __init__(self) -> None:
        self.waits: dict[Wait, None] = {}
        self.scope = Scope()

    def adopt(self, waits: Iterable[Wait]) -> None:
        for wait in list(waits):
            _detach(wait)
            wait.group = self
            self.waits[wait] = None


def _detach(wait: Wait) -> None:
    if wait.group:
        del wait.group.waits[wait]
        wait.group = None


class Waiter:
    """A request cannot gain jobs. When all streams are in use, the smallest is replaced by one with the new jobs."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._threads = Threads("millrace-wait")
        self._lock = threading.RLock()
        self._new = _Group()
        self._paused = _Group()
        self._streams: list[_Group] = []
        self._opening = False
        self._pausing = False
        self._pauses = backoff(1)

    def close(self) -> None:
        self._threads.close()

    def add(self, wait: Wait) -> None:
        with self._lock:
            self._enqueue([wait])

    def remove(self, wait: Wait) -> None:
        with self._lock:
            group = wait.group
            _detach(wait)
            if group and not group.waits:
                group.scope.cancel()

    def _enqueue(self, waits: Iterable[Wait]) -> None:
        self._new.adopt(waits)
        if self._new.waits and not self._opening:
            self._threads.submit(self._run_stream)
            self._opening = True

    def _replaceable(self) -> list[_Group]:
        """Returns the streams that have room, smallest first, unless another one may be opened."""
        with self._lock:
            streams = sorted((s for s in self._streams if 0 < len(s.waits) < MAX_JOBS / 2), key=lambda s: len(s.waits))
        return streams if len(streams) >= MAX_STREAMS else []

    def _open(self) -> tuple[_Group, list[Wait]]:
        if self._replaceable():
            time.sleep(REPLACE_PAUSE)
        stream = _Group()
        with self._lock:
            replaced = self._replaceable()
            # Merging two large streams frees one for later jobs, so that thousands are not sent again for each.
            for old in replaced[: 2 if replaced and len(replaced[0].waits) > FEW_JOBS else 1]:
                stream.adopt(old.waits)
                old.scope.cancel()
            stream.adopt(itertools.islice(self._new.waits, MAX_JOBS - len(stream.waits)))
            self._streams.append(stream)
            self._opening = False
            self._enqueue([])
            return stream, list(stream.waits)

    def _run_stream(self) -> None:
        stream, waits = self._open()
        try:
            with contextlib.suppress(Cancelled):
                stream.scope.run(lambda: self._ask(stream, waits))
        except Exception as error:
            for wait in waits:
                self._fail(stream, wait, error)
        with self._lock:
            self._streams.remove(stream)
            self._pause(stream.waits)

    def _ask(self, stream: _Group, waits: list[Wait]) -> None:
        if not waits:
            return
        node = self._transport.node
        unanswered = len(waits)

        def on_line(line: bytearray) -> None:
            nonlocal unanswered
            answer = parse(line)
            wait = waits[answer["index"]]
            if "error" in answer:
                error = from_problem(answer["error"])
                if error.retriable:
                    self._transport.leave(node)
                self._fail(stream, wait, error)
                unanswered -= 1
            else:
                self._update(stream, wait, Status._decode(answer["status"]))
                unanswered -= answer["status"]["ended"]
            if unanswered and not stream.waits:  # the callers of the others have given up
                raise Cancelled

        progress = '"progress":true,' if any(wait.on_progress for wait in waits) else ""
        body = f'{{"wait":"5m",{progress}"jobs":[{",".join(wait.json for wait in waits)}]}}'.encode()
        try:  # the broker sends a line every second
            self._transport.send_once(Request("POST", "/v1/jobs/wait", body, wait=2, on_line=on_line))
        except MillraceError as error:
            if error.status not in (400, 413):
                raise
            self._poll(stream, waits)  # finds the job that is at fault, and gets past a proxy's limit on the size

    def _poll(self, stream: _Group, waits: list[Wait]) -> None:
        """Asks for one job after another."""
        for wait in waits:
            if wait.group is not stream:
                continue
            # A job is resolved first: during a long poll, the topic may forget an ID or be replaced.
            hold = LONG_POLL if len(waits) == 1 and "topic_id" in wait.job else 0
            try:
                status = self._fetch(wait, hold)
                if not hold and may_have_moved(status):  # the broker follows a job only for a request that may wait
                    status = self._fetch(wait, SHORTEST_POLL)
                self._update(stream, wait, status)
            except MillraceError as error:
                self._fail(stream, wait, error)
            with self._lock:
                if wait.group is stream:
                    stream.adopt([wait])  # to the end, so that a replacement starts with the others

    def _fetch(self, wait: Wait, hold: int) -> Status:
        response = self._transport.send_once(status_request(wait.topic, wait.queue, wait.job, hold))
        return Status._decode(parse(response.body))

    def _update(self, stream: _Group, wait: Wait, status: Status) -> None:
        with self._lock:
            if wait.group is not stream:
                return
            if status.ended:
                self._pauses = backoff(1)
                self._end(wait, status)
            else:
                wait.advance(status)

    def _fail(self, stream: _Group, wait: Wait, error: Exception) -> None:
        with self._lock:
            if wait.group is not stream:
                return
            if isinstance(error, MillraceError) and error.retriable:
                self._pause([wait], error)
            else:
                self._end(wait, error)

    def _end(self, wait: Wait, result: Status | Exception) -> None:
        _detach(wait)
        wait.result = result
        wait.ended = True
        wait.wake()

    def _pause(self, waits: Iterable[Wait], error: MillraceError | None = None) -> None:
        self._paused.adopt(waits)
        if self._paused.waits and not self._pausing:
            pause = next(self._pauses)
            self._threads.submit(lambda: self._resume_after(pause, error))
            self._pausing = True

    def _resume_after(self, pause: float, error: MillraceError | None) -> None:
        if error:
            log.warning("retrying: %s", error)
        time.sleep(pause)
        with self._lock:
            self._pausing = False
            self._enqueue(self._paused.waits)
