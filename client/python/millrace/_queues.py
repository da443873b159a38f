"""What tasks and the Django backend share: the message, the queues and the results."""

import json
import secrets
import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypedDict, TypeVar, Unpack

from ._client import Client, encode_settings
from ._durations import Duration
from ._errors import Dead, MillraceError, says_exists
from ._http import Request, topic_path
from ._threads import log
from ._types import ID, Fields, Key, Priority, Published, Status, to_plain_json

T = TypeVar("T")
Settings = Mapping[str, Duration | int | bool]

QUEUE = "workers"  # the broker's queue on each topic of tasks
DEFAULTS: Settings = {"retain": True, "max_attempts": 20, "backoff_min": 2, "backoff_max": "1h", "backoff_jitter": 20}


class TaskFailed(Exception):
    """The task is dead, cancelled or expired."""


class ResultUnavailable(ValueError):
    """The task has succeeded, but its result was not stored."""


class PublishOptions(TypedDict, total=False):
    key: Key
    id: ID
    delay: Duration
    priority: Priority
    ttl: Duration
    headers: Mapping[str, str | bytes]
    job_timeout: Duration


class TaskCall(NamedTuple):
    task: str
    args: Sequence[object]
    kwargs: Mapping[str, object]
    more: Fields  # other fields of the message

    @staticmethod
    def decode(value: bytes) -> "TaskCall":
        """No retry can repair a message, so a bad one raises Dead."""
        try:
            fields = {"args": [], "kwargs": {}, **json.loads(value)}
        except (ValueError, TypeError, RecursionError):
            fields = {}
        match fields:
            case {"task": str(task), "args": list(args), "kwargs": dict(kwargs), **more}:
                return TaskCall(task, args, kwargs, more)
        raise Dead('the message is not JSON of the form {"task": "name", "args": [], "kwargs": {}}')

    def find(self, registered: Mapping[str, T]) -> T:
        """An unknown task fails like any other, so a worker with newer code can get the retry."""
        if self.task not in registered:
            raise LookupError(f"the task {self.task[:200]!r} is not registered in this process")
        return registered[self.task]


def new_id() -> str:
    """Returns a UUID of version 7 as 32 hexadecimal digits. It has the time, so the broker finds it after id_window."""
    milliseconds = time.time_ns() // 1_000_000
    version, variant = 7, 2
    return f"{milliseconds:012x}{version}{secrets.randbits(12):03x}{variant << 62 | secrets.randbits(62):016x}"


def result_of(status: Status) -> Any:
    """Returns the result of a task that has ended. None is stored as null, so a missing result is a lost one."""
    if status.state != "acked":
        raise TaskFailed(f"the task is {status.state}: {status.error or ''}".removesuffix(": "))
    if status.result is None:
        raise ResultUnavailable(f"the task succeeded, but {status.result_error or 'its result was not stored'}")
    return json.loads(status.result)


class Queues:
    def __init__(self, client: Client, prefix: str, settings: Mapping[str, Settings], defaults: Settings) -> None:
        self.client = client
        self._prefix = prefix
        self._settings = settings
        self._defaults = defaults
        self._topic_ids: dict[str, str | None] = {}  # of the queues that need no creating

    def topic(self, queue: str) -> str:
        return f"{self._prefix}.{queue}"

    def enqueue(self, queue: str, call: TaskCall, **options: Unpack[PublishOptions]) -> Published:
        value = to_plain_json({"task": call.task, **call.more, "args": call.args, "kwargs": call.kwargs})
        options.setdefault("id", new_id())
        published = self.client.publish(self.topic(queue), value, **options)
        if self._topic_ids.get(queue, "") == published.topic_id:
            return published
        # Only a queue gives the job a status and spares it from retention, and no worker may have started yet.
        try:
            self._create(queue)
        except MillraceError as error:  # the job is stored, so the caller must not repeat it
            if error.code != "DENIED":
                log.warning("cannot create the queue of %s: %s", self.topic(queue), error)
            if error.retriable:
                return published
        self._topic_ids[queue] = published.topic_id
        return published

    def prepare(self, queue: str) -> None:
        """Applies the settings in the code. The defaults never undo an operator's change."""
        self._create(queue)
        if settings := self._settings.get(queue):
            path = topic_path(self.topic(queue), "queues", QUEUE)
            self.client._session().http.send(Request("PATCH", path, {"settings": encode_settings(settings)}))

    def _create(self, queue: str) -> None:
        body = {"name": QUEUE, "settings": encode_settings({**self._defaults, **self._settings.get(queue, {})})}
        try:
            self.client._session().http.send(Request("POST", topic_path(self.topic(queue), "queues"), body))
        except MillraceError as error:
            if not says_exists(error):
                raise
