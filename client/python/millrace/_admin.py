"""Requests that manage topics, queues and schedules, and their results."""

import math
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal

from ._declarations import is_complete, send_change, warn_of_kept
from ._durations import seconds
from ._errors import FinalError, MillraceError, NoWorkerError, says_exists
from ._http import Request, Transport, backoff, parse, time_limit, topic_path
from ._positions import encode_position
from ._threads import log
from ._types import Fields
from ._waiter import JobName, selector

REDRIVE_WAIT = 3600  # seconds; the broker answers when it has moved all letters


@dataclass(frozen=True)
class TopicInfo:
    """`settings` has the text that the command line shows. `revision` is the one in force, or 0."""

    name: str
    partitions: int
    revision: int
    settings: Mapping[str, str]


@dataclass(frozen=True)
class QueueInfo:
    """A queue's definition, the numbers of its jobs in each state, and its workers.

    All numbers of jobs but `ready`, `leased` and `retrying` are totals over the queue's life. `dead` includes the jobs
    that were redriven or dropped since. A preview of `redrive_queue` counts those that remain.
    """

    topic: str
    name: str
    created: datetime
    paused: bool
    match: str | None
    dead_letter: str  # "-" if dead jobs are discarded
    settings: Mapping[str, str]
    ready: int
    leased: int
    retrying: int
    acked: int
    dead: int
    expired: int
    workers: int
    diagnosis: str  # one sentence for people
    filtered: int = 0  # messages that the filter kept out
    cancelled: int = 0
    purged: int = 0
    replaced: int = 0  # by a newer job of their key
    skipped: int = 0  # other messages that did not become jobs, such as aborted ones and those for another queue


@dataclass(frozen=True)
class Redriven:
    """Of the `selected` letters, `moved` are in the queue again. `error` says why others stay, or would stay."""

    selected: int
    moved: int  # 0 in a preview
    cancelled: int  # cancelled jobs, which a redrive skips
    error: str | None


@dataclass(frozen=True)
class ScheduleInfo:
    """A recurring message. It has either `cron` or `every`. `problem` says why it does not publish."""

    topic: str
    name: str
    cron: str | None
    every: timedelta | None
    zone: str
    missed: Literal["latest", "all", "skip"]
    revision: int
    paused: bool
    next: datetime | None
    last: datetime | None
    problem: str | None


def _get(http: Transport, path: str, query: Fields | None = None) -> Fields:
    answer: Fields = parse(http.send(Request("GET", path, query=query)).body)
    return answer


def ensure_topic(http: Transport, topic: str, settings: Fields, complete: bool) -> TopicInfo:
    complete = is_complete(settings, complete)
    creation = {"name": topic, "settings": settings, "if_missing": True}
    try:
        answer: Fields = parse(http.send(Request("POST", "/v1/topics", creation)).body)
        needs_change = complete
    except MillraceError as error:
        if not says_exists(error):
            raise
        needs_change = True
    if needs_change:
        answer = send_change(http, topic_path(topic), {"settings": settings}, complete)
    if complete:
        warn_of_kept(f"topic {topic}", answer)
    in_force = int(answer["settings"].get("revision", 0))
    warnings = [answer.get("warning"), *answer.get("removal", {}).get("warnings", ())]
    if settings.get("revision", in_force) < in_force:
        warnings.append(f"nothing was changed, because the newer revision {in_force} is in force")
    for warning in filter(None, warnings):
        log.warning("topic %s: %s", topic, warning)
    return TopicInfo(answer["name"], len(answer["partitions"]), in_force, answer["settings"])


def describe_queue(http: Transport, topic: str, queue: str) -> QueueInfo:
    answer = _get(http, topic_path(topic, "queues", queue))
    activity = _get(http, topic_path(topic, "queues", queue, "activity"))
    counts = answer["counts"]
    return QueueInfo(
        topic=topic,
        name=queue,
        created=datetime.fromisoformat(answer["created"]),
        paused=answer["paused"],
        match=answer.get("match"),
        dead_letter=answer["dead_letter"],
        settings=answer["settings"],
        ready=counts["ready"],
        leased=counts["leased"],
        retrying=counts["retrying"],
        acked=counts["acked"],
        dead=counts["dead"],
        expired=counts["expired"],
        workers=activity["worker_count"],
        diagnosis=activity["diagnosis"],
        filtered=counts.get("filtered", 0),
        cancelled=counts.get("cancelled", 0),
        purged=counts.get("purged", 0),
        replaced=counts.get("replaced", 0),
        skipped=counts.get("skipped", 0),
    )


def await_no_lease(http: Transport, topic: str, queue: str, deadline: float) -> None:
    for pause in backoff(1):
        answer = _get(http, topic_path(topic, "queues", queue))
        if not answer["paused"]:
            raise FinalError("RESUMED", f"the queue {queue} of {topic} was resumed during the wait")
        leased = answer["counts"]["leased"]
        if not leased:
            return
        left = deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError(f"the queue is paused, but still has leased jobs: {leased}")
        time.sleep(min(pause, left))


def encode_time(name: str, moment: datetime | None) -> str | None:
    if not isinstance(moment, datetime | None):
        raise TypeError(f"{name} must be a datetime with a time zone")
    return encode_position(moment)


def redrive_queue(http: Transport, topic: str, queue: str, selection: Fields) -> Redriven:
    if selection["limit"] is not None and selection["limit"] < 1:  # the broker takes 0 for no limit
        raise ValueError("limit must be positive")
    request = Request("POST", topic_path(topic, "queues", queue, "redrive"), selection, wait=REDRIVE_WAIT)
    answer = parse(http.send(request, idempotent=selection["preview"]).body)
    result = Redriven(answer["selected"], answer["moved"], answer.get("cancelled", 0), answer.get("error"))
    if result.error and not selection["preview"]:
        log.warning("queue %s of %s: some dead letters were not redriven: %s", queue, topic, result.error)
    return result


def list_schedules(http: Transport, topic: str) -> Iterator[ScheduleInfo]:
    after = None
    while True:
        page = _get(http, topic_path(topic, "cron"), {"after": after})
        yield from map(_decode_schedule, page["schedules"])
        if not (after := page.get("next")):
            return


def _decode_schedule(s: Fields) -> ScheduleInfo:
    is_interval = s["cron"].startswith("@every ")
    return ScheduleInfo(
        topic=s["topic"],
        name=s["name"],
        cron=None if is_interval else s["cron"],
        every=timedelta(seconds=seconds(s["cron"].removeprefix("@every "))) if is_interval else None,
        zone=s["zone"],
        missed=s["missed"],
        revision=s.get("revision", 0),
        paused=s["paused"],
        next=datetime.fromisoformat(s["next_times"][0]) if s["next_times"] else None,
        last=datetime.fromisoformat(s["last"]) if "last" in s else None,
        problem=s.get("problem"),
    )


def delete_schedule(http: Transport, topic: str, name: str, revision: int | None) -> bool:
    request = Request("DELETE", topic_path(topic, "cron", name), query={"revision": revision})
    # With a revision, the broker also accepts a name without a schedule, and does not tell the two apart.
    existed = revision is None or _may_exist(http, request.path)
    try:
        response = http.send(request, idempotent=revision is not None)
    except MillraceError as error:
        if error.code != "UNKNOWN_CRON":
            raise
        return False
    in_force = int(response.headers.get(b"millrace-revision", 0))
    if revision is not None and in_force > revision:
        log.warning("schedule %s of %s: not deleted, because the newer revision %d is in force", name, topic, in_force)
        return False
    return existed


def _may_exist(http: Transport, schedule_path: str) -> bool:
    try:
        _get(http, schedule_path)
    except MillraceError as error:
        if error.code not in ("UNKNOWN_CRON", "DENIED"):
            raise
        return error.code == "DENIED"  # deleting does not need the right describe
    return True


def require_worker(http: Transport, topic: str, queue: str, job: JobName, deadline: float = math.inf) -> None:
    query = {**selector(job), "require_worker": "true", "omit_result": "true"}
    try:
        with time_limit(deadline - time.monotonic()):
            answer = _get(http, topic_path(topic, "queues", queue, "job"), query)
    except MillraceError as error:
        if not error.retriable:
            raise
        log.warning("cannot tell whether the queue %s has a worker: %s", queue, error)  # a wait outlasts an outage
        return
    if answer.get("no_worker"):
        raise NoWorkerError("NO_WORKER", f"the queue {queue} of {topic} has no worker")
