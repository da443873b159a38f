"""Schedules that are declared beside a task, and how workers keep the broker's schedules equal to them.

During a rolling deploy, workers with different declarations run side by side, and may not know which is newer.
So a worker renews a timestamp on the schedules that match its code, and it replaces or deletes another schedule only
after it has watched the renewals stop. The age of a timestamp would not show that: it also grows during an outage and
while no worker runs, and it depends on another machine's clock.

If the application has a revision, the broker also keeps a worker from changing or restoring what a newer one has set
or deleted.
"""

import hashlib
import math
import re
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Literal, NamedTuple

from ._batch import checked_attempts, timeout_header
from ._durations import Duration, seconds
from ._errors import MillraceError
from ._http import Request, parse, time_limit, topic_path
from ._queues import PublishOptions, Queues, TaskCall
from ._threads import log, spawn
from ._types import ATTEMPTS_HEADER, Fields

PREFIX = "declared."  # of the names in the broker, so that a worker need not list a topic's other schedules
HEADER = "x-declared"  # DIGEST:TIME

# In seconds.
SYNC_INTERVAL = 30
RENEW_AFTER = 120
EXPIRE_AFTER = 300
FIRST_SYNC_LIMIT = 5  # a worker does not wait longer than this for the partition that has the schedules


@dataclass(frozen=True)
class Schedule:
    """When a task runs. Give either `cron` or `every`. The name identifies it within its queue."""

    name: str
    _: KW_ONLY
    cron: str | None = None
    zone: str | None = None
    every: Duration | None = None
    missed: Literal["latest", "all", "skip"] | None = None

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[\w.-]{1,190}", self.name, re.ASCII):
            raise ValueError("a schedule's name has 1 to 190 letters, digits, periods, hyphens and underscores")
        if (self.cron is None) == (self.every is None):
            raise ValueError("give either cron or every")
        if self.every is not None and not 1 <= seconds(self.every) < math.inf:
            raise ValueError("every must be finite, and at least one second")


class Declaration(NamedTuple):
    schedule: Schedule
    value: str
    options: PublishOptions  # only those that a schedule can have

    def digest(self) -> str:
        """Is the same in every process that has the same declaration."""
        when, options = self.schedule, self.options
        times = when.cron, when.zone, when.every and seconds(when.every), when.missed
        message = self.value, options.get("key"), options.get("priority"), sorted(options["headers"].items())
        return hashlib.sha256(repr((times, message)).encode()).hexdigest()[:16]


class Schedules:
    """The declarations of one application."""

    def __init__(self) -> None:
        self.by_queue: dict[str, dict[str, Declaration]] = {}

    def declare(self, queue: str, schedule: Schedule, call: TaskCall, options: PublishOptions) -> None:
        if unsupported := [name for name in ("id", "delay", "ttl") if options.get(name) is not None]:
            raise ValueError(f"a schedule cannot have the option {unsupported[0]}")
        headers = {**call.headers(options), **timeout_header(options.get("job_timeout"))}
        if max_attempts := checked_attempts(options.get("max_attempts")):
            headers[ATTEMPTS_HEADER] = str(max_attempts)
        declaration = Declaration(schedule, call.encode(), options | {"headers": headers})
        if self.by_queue.setdefault(queue, {}).setdefault(PREFIX + schedule.name, declaration) != declaration:
            raise ValueError(f"the queue {queue!r} already has another schedule named {schedule.name!r}")


class Stamp(NamedTuple):
    """Which declaration a schedule in the broker has, and when a worker last confirmed it."""

    digest: str
    renewed_at: int

    @staticmethod
    def of(schedule: Fields) -> Stamp:
        for header in schedule.get("headers", ()):
            if header.get("name") == HEADER and (match := re.fullmatch(r"(\w+):(\d{1,18})", header.get("value", ""))):
                return Stamp(match[1], int(match[2]))
        return NO_STAMP


NO_STAMP = Stamp("", 0)  # of a schedule that is missing, or was set by hand


class Synchronizer:
    """Applies one worker's declarations to one queue."""

    def __init__(self, queues: Queues, queue: str, declared: Mapping[str, Declaration]) -> None:
        self._client = queues.client
        self._topic = queues.topic(queue)
        self._declared = declared
        self._revision = queues.revision
        self._starting = True  # a deploy takes effect at once, so the first pass overrides other workers
        self._unchanged: dict[tuple[str, Stamp], int] = {}  # for how many passes a schedule has had this stamp

    def sync(self, now: float) -> None:
        """Makes one pass. A schedule that the broker refuses raises its error after the others are done."""
        # If the listing fails, the counts start again: in an outage, other workers cannot renew their schedules.
        earlier, self._unchanged = self._unchanged, {}
        listed = list(self._list())
        stamps = {schedule["name"]: Stamp.of(schedule) for schedule in listed}
        revisions = {schedule["name"]: schedule.get("revision", 0) for schedule in listed}
        self._unchanged = {seen: earlier[seen] + 1 if seen in earlier else 0 for seen in stamps.items()}
        refusals = []
        for name in sorted(self._declared.keys() | stamps.keys()):
            try:
                self._update(name, stamps.get(name, NO_STAMP), revisions.get(name, 0), now)
            except MillraceError as error:
                if error.retriable:
                    self._unchanged = {}  # other workers cannot write either
                    raise
                refusals.append(error)
        self._starting = False
        if refusals:
            raise refusals[0]

    def _update(self, name: str, stamp: Stamp, in_force: int, now: float) -> None:
        if self._revision is not None and self._revision < in_force:
            if self._starting:
                log.warning("the schedule %s of %s stays as the newer revision %d set it", name, self._topic, in_force)
            return
        is_newer = self._revision is not None and self._revision > in_force
        declaration = self._declared.get(name)
        is_stale = self._unchanged.get((name, stamp), 0) * SYNC_INTERVAL >= EXPIRE_AFTER
        if declaration is None:
            if stamp == NO_STAMP:  # no worker wrote it
                return
            if is_stale:
                self._delete(name)
            elif self._starting:
                log.info("the schedule %s of %s will be deleted unless another worker declares it", name, self._topic)
        elif stamp.digest == declaration.digest():
            if is_newer or abs(now - stamp.renewed_at) >= RENEW_AFTER:  # the writer's clock may be ahead
                self._put(name, declaration, now)
        elif stamp == NO_STAMP or self._starting or is_stale or is_newer:
            applied = self._put(name, declaration, now)
            if applied:
                log.info("set the schedule %s of %s", name, self._topic)

    def try_sync(self, *, strict: bool) -> None:
        """With `strict`, it raises an error that shows the declarations or the worker's rights to be wrong."""
        try:
            self.sync(time.time())
        except MillraceError as error:
            if strict and self._declared and not error.retriable:
                raise
            if self._declared or error.code != "DENIED":  # a worker without schedules needs no rights for them
                log.warning("cannot update the schedules of %s: %s", self._topic, error)

    def _list(self) -> Iterator[Fields]:
        """The broker lists schedules in the order of their names."""
        after = PREFIX
        while after.startswith(PREFIX):
            request = Request("GET", topic_path(self._topic, "cron"), query={"after": after})
            page = parse(self._client._session().http.send(request).body)
            yield from (schedule for schedule in page["schedules"] if schedule["name"].startswith(PREFIX))
            after = page.get("next") or ""

    def _put(self, name: str, declaration: Declaration, now: float) -> bool:
        """Returns False if a newer revision is in force."""
        when, options = declaration.schedule, declaration.options
        try:
            in_force = self._client.ensure_schedule(
                self._topic,
                name,
                declaration.value,
                cron=when.cron,
                zone=when.zone,
                every=when.every,
                missed=when.missed,
                key=options.get("key"),
                priority=options.get("priority"),
                headers={**options["headers"], HEADER: f"{declaration.digest()}:{int(now)}"},
                revision=self._revision,
            )
        except MillraceError as error:
            raise MillraceError(error.code, f"the schedule {when.name}: {error.detail}", error.status) from error
        return in_force == self._revision

    def _delete(self, name: str) -> None:
        try:
            query = "" if self._revision is None else f"?revision={self._revision}"
            self._client.request("DELETE", topic_path(self._topic, "cron", name) + query)
        except MillraceError as error:
            if error.status != 404:  # another worker was faster
                raise
        log.info("deleted the schedule %s of %s, which no worker declares", name, self._topic)


def keep_in_sync(queues: Queues, names: Collection[str], schedules: Schedules, stop: threading.Event) -> None:
    """Applies the declarations of these queues now, and then in the background until `stop` is set."""
    synchronizers = [Synchronizer(queues, name, schedules.by_queue.get(name, {})) for name in names]
    for synchronizer in synchronizers:
        with time_limit(FIRST_SYNC_LIMIT):
            synchronizer.try_sync(strict=True)

    def repeat() -> None:
        while not stop.wait(SYNC_INTERVAL):
            for synchronizer in synchronizers:
                synchronizer.try_sync(strict=False)

    spawn("millrace-schedules", repeat)
