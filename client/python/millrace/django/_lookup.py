"""Finds the job of a result ID."""

import re
from datetime import UTC, datetime
from typing import NamedTuple

from .._client import Client
from .._errors import MillraceError
from .._http import Request, parse, topic_path
from .._queues import QUEUE, TaskCall
from .._types import Fields, Message, Published, Status, decode

ID_HEADER = "x-message-id"

# In seconds.
MAX_SKEW = 300  # between the clocks of the application and the broker
MAX_LATE = 24 * 3600  # of a deferred message, after an outage


class ResultID(NamedTuple):
    """Has only what both the producer and the worker know. A message ID alone is forgotten after id_window."""

    queue: str
    partition: int
    deferred: bool
    position: int  # an offset, or the Unix time at which a deferred job gets one
    token: str  # the message ID

    @staticmethod
    def of(queue: str, partition: int, offset: int | None, token: str, call: TaskCall) -> "ResultID":
        if offset is None or "run_after" in call.more:
            return ResultID(queue, partition, True, int(call.more["run_after"]), token)
        return ResultID(queue, partition, False, offset, token)

    @staticmethod
    def parse(text: str) -> "ResultID":
        match = re.fullmatch(r"([\w.-]+):(\d{1,4}):(t[1-8]\d{9}|\d{1,18}):([ -~]{0,128})", str(text), re.ASCII)
        if not match:
            raise LookupError("it is not a result ID")
        return ResultID(match[1], int(match[2]), match[3][0] == "t", int(match[3].lstrip("t")), match[4])

    def __str__(self) -> str:
        return f"{self.queue}:{self.partition}:{'t' if self.deferred else ''}{self.position}:{self.token}"


def get(client: Client, path: str, query: Fields) -> Fields:
    body = client._session().http.send(Request("GET", path, query=query)).body
    answer: Fields = parse(body) if body else {}
    return answer


def trace(client: Client, topic: str, at: Published) -> tuple[Status | None, list[Fields]]:
    """Returns a job's status, unless no worker has created the queue yet, and its events."""
    query = {"partition": at.partition, "offset": at.offset, "ticket": at.ticket, "limit": 10_000}
    answer = get(client, topic_path(topic, "trace"), query)
    status = next((Status._decode(job) for job in answer.get("jobs", ()) if job["queue"] == QUEUE), None)
    return status, [event for event in answer["events"] if event.get("queue", QUEUE) == QUEUE]


def locate(client: Client, topic: str, id: ResultID) -> tuple[Published, TaskCall]:
    if not id.deferred:
        return _read(client, topic, id, id.position)
    try:
        job = get(client, topic_path(topic, "queues", QUEUE, "job"), {"partition": id.partition, "id": id.token})
    except MillraceError as error:
        if error.status not in (400, 404):
            raise
        job = {}
    if "offset" in job:
        return _read(client, topic, id, job["offset"])
    since = _unix(job["next_attempt"]) - 0.001 if "next_attempt" in job else id.position - MAX_SKEW
    # In this order, a message that comes due meanwhile is not missed.
    return _search_waiting(client, topic, id, since) or _search_log(client, topic, id, since)


def _read(client: Client, topic: str, id: ResultID, offset: int) -> tuple[Published, TaskCall]:
    line = get(client, topic_path(topic, "messages"), {"partition": id.partition, "from": offset, "limit": 1})
    message = Message._decode(line) if line else None
    if not message or message.offset != offset or message.headers.get(ID_HEADER, "") != id.token:
        raise LookupError("the topic has no such job")
    return Published(id.partition, offset), TaskCall.decode(message.value)


def _search_waiting(client: Client, topic: str, id: ResultID, since: float) -> tuple[Published, TaskCall] | None:
    after: str | None = f"{int(since * 1e9)}.0.0"  # the list's cursor: due time, partition and ticket
    while after:
        page = get(client, topic_path(topic, "delayed", "messages"), {"partition": id.partition, "after": after})
        for message in page["messages"]:
            if {"name": ID_HEADER, "value": id.token} in message.get("headers", ()):
                value = decode(message, "value") or b""
                if message["truncated"]:  # the arguments come last
                    value = value.partition(b',"args":')[0] + b"}"
                return Published(id.partition, ticket=message["ticket"]), TaskCall.decode(value)
            if _unix(message["due"]) > since + 2 * MAX_SKEW:
                return None
        after = page.get("next")
    return None


def _search_log(client: Client, topic: str, id: ResultID, since: float) -> tuple[Published, TaskCall]:
    start, end = (datetime.fromtimestamp(at, UTC).isoformat() for at in (since, since + MAX_LATE))
    query = {"partition": id.partition, "header": f"{ID_HEADER}:{id.token}", "from": start, "to": end, "limit": 1}
    for event in get(client, topic_path(topic, "trace"), query)["events"]:
        if "offset" in event:
            return _read(client, topic, id, event["offset"])
    raise LookupError("the topic has no such job")


def _unix(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
