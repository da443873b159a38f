"""Calls: jobs whose publishers wait for their results."""

import contextlib
import math
from collections.abc import Mapping
from typing import Any, TypedDict

from ._durations import Duration, seconds
from ._errors import CallFailed, MillraceError
from ._http import Request, Transport, time_limit, topic_path
from ._types import Key, Outgoing, Priority, Published, Status, from_json, timed_id
from ._waiter import Asked, selector

CALL_HEADER = "x-call"  # names the queue, which then attempts the job once and writes no dead letter
CALL_MARK = "-8ca1-"  # in an ID: whoever knows it may read the job's outcome
DEFAULT_TIMEOUT = 30  # seconds
WITHDRAW_TIMEOUT = 2  # seconds


class AskOptions(TypedDict, total=False):
    timeout: Duration
    key: Key
    priority: Priority
    headers: Mapping[str, str | bytes]
    max_attempts: int


class Question:
    """What the blocking and the asynchronous `ask` share."""

    def __init__(self, topic: str, queue: str, value: object, options: AskOptions) -> None:
        if unknown := options.keys() - AskOptions.__optional_keys__:
            raise TypeError(f"unknown option: {', '.join(sorted(unknown))}")
        self.timeout = seconds(options.get("timeout", DEFAULT_TIMEOUT))
        if not 0 < self.timeout < math.inf:
            raise ValueError("the timeout of a call must be positive and finite")
        self._topic = topic
        self._queue = queue
        self._id = timed_id(CALL_MARK)
        self.message = Outgoing(
            value,
            key=options.get("key"),
            id=self._id,
            priority=options.get("priority"),
            ttl=self.timeout,
            headers={**(options.get("headers") or {}), CALL_HEADER: queue},
            max_attempts=options.get("max_attempts"),
        )

    def job(self, published: Published) -> Asked:
        return Asked(published.partition, published.topic_id, self._id)

    def unanswered(self) -> TimeoutError:
        return TimeoutError(f"no answer from queue {self._queue} of {self._topic} within {self.timeout:g}s")

    def withdraw(self, transport: Transport, job: Asked) -> None:
        """Cancels a call whose caller has given up early. If that fails, the call still expires at its timeout."""
        request = Request("POST", topic_path(self._topic, "queues", self._queue, "job", "cancel"), selector(job))
        with contextlib.suppress(MillraceError), time_limit(WITHDRAW_TIMEOUT):
            transport.send_once(request)


def answer_of(status: Status, returns: object) -> Any:
    """Takes the status of a call that has ended."""
    if status.filtered:
        raise CallFailed(status.state, "it does not match the filter of the queue")
    if status.state != "acked":
        # The queue's prefix says why a job is dead, which for a call is always its failure.
        reason = (status.error or status.state).removeprefix("max-attempts: ").removeprefix("rejected: ")
        raise CallFailed(status.state, reason)
    if status.result_error:
        raise CallFailed(status.state, status.result_error)
    data = status.binary_result or (status.result or "").encode()
    if returns is bytes:
        return data
    if returns is str:
        return data.decode()
    return from_json(data or b"null", returns)  # a handler that returns None stores nothing
