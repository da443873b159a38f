"""Finds the job of a result ID."""

import re
from typing import NamedTuple

from .._calls import get as get
from .._calls import own_and_final_status, same_job
from .._client import Client
from .._errors import MillraceError
from .._http import topic_path
from .._queues import QUEUE, TaskCall
from .._types import ID_HEADER, Fields, Published, Status, decode


class ResultID(NamedTuple):
    """Has only what both the producer and the worker know. A message ID alone is forgotten after id_window."""

    queue: str
    at: Published  # an offset, or the ticket of a deferred job
    token: str  # the message ID

    @staticmethod
    def parse(text: str) -> ResultID:
        match = re.fullmatch(r"([\w.-]+):(\d{1,4}):(?:(\d{1,18})|t([1-9]\d{0,17})):([ -~]{0,128})", str(text), re.ASCII)
        if not match:
            raise LookupError("it is not a result ID")
        offset, ticket = (None if number is None else int(number) for number in match.group(3, 4))
        return ResultID(match[1], Published(int(match[2]), offset, ticket), match[5])

    def __str__(self) -> str:
        position = f"t{self.at.ticket}" if self.at.ticket else self.at.offset
        return f"{self.queue}:{self.at.partition}:{position}:{self.token}"


def history(client: Client, topic: str, at: Published) -> list[Fields]:
    """Returns the events of one job."""
    query = {"partition": at.partition, "offset": at.offset, "ticket": at.ticket, "limit": 10_000}
    events = get(client, topic_path(topic, "trace"), query)["events"]
    return [event for event in events if event.get("queue", QUEUE) == QUEUE]


def later_history(client: Client, topic: str, own: Status, last: Status) -> list[Fields]:
    """Returns the events of the last job that `own` leads to, unless that is the same job."""
    if same_job(topic, own, last):
        return []
    ticket = last.ticket if last.offset is None else None
    return history(client, last.topic or topic, Published(last.partition, last.offset, ticket))


def read_statuses(client: Client, topic: str, at: Published) -> tuple[Status, Status] | tuple[None, None]:
    """Returns those of the job and of the last one that it leads to, unless no worker has created the queue yet."""
    try:
        return own_and_final_status(client, topic, at)
    except MillraceError as error:
        if error.code != "UNKNOWN_SUBSCRIPTION":
            raise
        return None, None


def read_call(client: Client, topic: str, id: ResultID, events: list[Fields]) -> TaskCall:
    """Prefers the offset of a deferred job, because retention removes the delayed message earlier."""
    offset = next((event["offset"] for event in events if "offset" in event), id.at.offset)
    if offset is None:
        message = get(client, topic_path(topic, "delayed", str(id.at.partition), str(id.at.ticket)), {})
    else:
        message = get(client, topic_path(topic, "messages"), {"partition": id.at.partition, "from": offset, "limit": 1})
    token = next((header.get("value") for header in message.get("headers", ()) if header.get("name") == ID_HEADER), "")
    if message.get("offset") != offset or token != id.token:
        raise LookupError("the topic has no such job")
    return TaskCall.decode(decode(message, "value") or b"")
