"""The rows of an outbox table, which a relay publishes."""

import json
import re
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, get_args

from ._batch import encode_line, timeout_header
from ._durations import Duration, milliseconds, seconds
from ._errors import MillraceError
from ._hook import Hook, publishing
from ._http import backoff
from ._queues import PublishOptions, Queues, TaskCall, new_id
from ._types import (
    ATTEMPTS_HEADER,
    ID_HEADER,
    MAX_ID,
    MAX_MESSAGE,
    TOMBSTONE,
    Outgoing,
    Priority,
    decode,
    key_bytes,
    to_ascii_json,
    to_bytes,
)

TABLE = "millrace_outbox"
MIN_ID_WINDOW = 60  # seconds; the relay does not publish to a topic with a shorter id_window

# The limits of the protocol. In a direct publish, the broker checks them.
MAX_KEY = 65534  # bytes
MAX_HEADER_NAME = 255  # bytes
MAX_HEADERS = 65535  # bytes
HEADER_OVERHEAD = 3  # bytes for the lengths of a name and a value
MAX_DELAY = timedelta(days=3650)

TABLE_NAME = re.compile(r"([a-z_][a-z0-9_]{0,54}\.)?[a-z_][a-z0-9_]{0,54}")
TOPIC_NAME = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,200}(\.dlq)?")


class Row(NamedTuple):
    topic: str
    message: str  # a line of a batch

    def value(self) -> bytes:
        return decode(json.loads(self.message), "value") or b""


def quoted(table: str) -> str:
    if not TABLE_NAME.fullmatch(table):
        raise ValueError(f"{table!r} is not TABLE or SCHEMA.TABLE, each of up to 55 lower-case letters, digits and _")
    return ".".join(f'"{part}"' for part in table.split("."))


def insert_sql(table: str = TABLE) -> str:
    return f"INSERT INTO {quoted(table)} (topic, message) VALUES ($1, $2)"


def row_of(hook: Hook | None, topic: str, message: Outgoing) -> Row:
    """Raises what it can now, because the relay finds a bad row only after the commit."""
    if not TOPIC_NAME.fullmatch(topic):
        raise ValueError(f"{topic!r} is not the name of a topic, which has up to 200 letters, digits and . _ -")
    with publishing(hook, topic, [_with_id(message)]) as (changed,):
        return Row(topic, _encode(_with_id(changed)))  # the hook may have removed the ID


def row_of_call(queues: Queues, queue: str, call: TaskCall, options: PublishOptions) -> Row:
    message = Outgoing(call.encode(), **(options | {"headers": call.headers(options)}))
    return row_of(queues.client._hook, queues.topic(queue), message)


def _with_id(message: Outgoing) -> Outgoing:
    """The ID makes it safe for the relay to publish the row again."""
    return replace(message, id=new_id()) if message.id in (None, "") else message


def _check_size(what: str, size: int, limit: int) -> int:
    if size > limit:
        raise ValueError(f"{what} must have at most {limit} bytes")
    return size


def _check_sizes(message: Outgoing, id: str) -> None:
    """Refuses a message that is too large for any topic."""
    _check_size("id", len(id.encode()), MAX_ID)
    headers = {**(message.headers or {}), **timeout_header(message.job_timeout), ID_HEADER: id}
    if message.max_attempts is not None:
        headers[ATTEMPTS_HEADER] = str(message.max_attempts)
    size = 0
    for name, value in headers.items():
        size += _check_size("the name of a header", len(to_bytes(name)), MAX_HEADER_NAME)
        size += HEADER_OVERHEAD + len(key_bytes(value))
    _check_size("the headers, with the ID,", size, MAX_HEADERS)
    if message.key is not None:
        size += _check_size("key", len(key_bytes(message.key)), MAX_KEY)
    if message.value is not TOMBSTONE:
        _check_size("the message", size + len(to_bytes(message.value)), MAX_MESSAGE)


def _encode(message: Outgoing) -> str:
    id = str(message.id)
    try:
        _check_sizes(message, id)
    except MillraceError as error:  # a part is too large to be encoded
        raise ValueError(error.detail) from None
    if message.priority and message.priority not in get_args(Priority):
        raise ValueError(f"priority must be one of {', '.join(get_args(Priority))}")
    timing = {}
    if message.delay is not None and (delay := milliseconds(message.delay)):
        if delay > milliseconds(MAX_DELAY):
            raise ValueError(f"delay must be at most {MAX_DELAY.days} days")
        due = datetime.now(UTC) + timedelta(milliseconds=delay)  # so that the wait in the table is part of the delay
        timing["at"] = due.isoformat()
    line = encode_line(replace(message, id=None, delay=None), timing).decode()
    # The ID comes first, where the index of Django's migration expects it.
    # The space tells the relay that the row is not from Go, and so is in the database's encoding.
    return '{"id": ' + to_ascii_json(id) + "," + line.removeprefix("{").rstrip()


class Polling:
    """Paces a wait for the relay, which tells nobody when it has published a row."""

    def __init__(self, timeout: Duration | None) -> None:
        self._deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        self._pauses = backoff()

    def time_left(self) -> float | None:
        return None if self._deadline is None else max(0, self._deadline - time.monotonic())

    def pause(self) -> float:
        """Returns the seconds until the next attempt, or raises TimeoutError."""
        left = self.time_left()
        if left == 0:
            raise TimeoutError("the relay has not published the call")
        pause = next(self._pauses)
        return pause if left is None else min(pause, left)
