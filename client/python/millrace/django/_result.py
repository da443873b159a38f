"""Builds Django's TaskResult from a job's status and trace.

A separate store of results would cost further writes, and would miss crashes and lost leases.
"""

from __future__ import annotations

import re
import traceback
from datetime import UTC, datetime
from typing import Any

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError

from .._outcome import MAX_REASON, message_of
from .._queues import ResultUnavailable, TaskCall, TaskFailed, result_of
from .._types import Fields, Status, cut

HEADING = "Traceback (most recent call last):\n"
REASON = re.compile(rf"([\w.<>]+): [^\n]*\n({re.escape(HEADING)}.*)", re.DOTALL)


def local_time(unix: float) -> datetime:
    return datetime.fromtimestamp(unix, UTC if settings.USE_TZ else None)


def class_path(error: BaseException) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}"


def to_reason(error: BaseException) -> str:
    """Returns the error's class and message on one line, and as much of the end of its traceback as fits."""
    head = f"{class_path(error)}: {cut(' '.join(message_of(error).split()), 120)}\n{HEADING}"
    room = MAX_REASON - len(head.encode()) - len("max-attempts: ")
    tail = ""
    for part in reversed(traceback.format_exception(error)[1:]):
        longer = cut(re.sub(r"(?m)^ +[~^]+\n", "", part), 300).rstrip() + "\n" + tail
        if len(longer.encode()) > room:
            break
        tail = longer
    return head + tail


def _from_reason(reason: str) -> TaskError:
    if match := REASON.match(reason):
        return TaskError(exception_class_path=match[1], traceback=match[2])
    return TaskError(exception_class_path="millrace.TaskFailed", traceback=reason)  # such as a crash or a timeout


class Result(TaskResult):  # type: ignore[type-arg]
    progress: str | None = None  # when it was read; refresh() does not copy it

    @staticmethod
    def of(task: Task[..., Any], id: str, call: TaskCall) -> Result:
        return Result(
            task=task,
            id=id,
            status=TaskResultStatus.READY,
            enqueued_at=None,
            started_at=None,
            finished_at=None,
            last_attempted_at=None,
            args=list(call.args),
            kwargs=dict(call.kwargs),
            backend=task.backend,
            errors=[],
            worker_ids=[],
        )

    @property
    def return_value(self) -> Any:
        value = super().return_value
        if isinstance(value, ResultUnavailable):  # kept in place of the value, because refresh() copies that
            raise ResultUnavailable(*value.args)
        return value

    def update(self, **fields: object) -> None:
        for name, value in fields.items():
            object.__setattr__(self, name, value)  # as Django's own backends do

    def fail(self, reason: str) -> None:
        self.update(status=TaskResultStatus.FAILED)
        self.errors.append(_from_reason(reason))

    def add_attempt(self, number: int, worker: str, at: datetime) -> None:
        """A release or a snooze repeats a number."""
        earlier = (self.worker_ids + [""] * number)[: number - 1]
        self.update(worker_ids=[*earlier, worker], started_at=self.started_at or at, last_attempted_at=at)

    def add_history(self, events: list[Fields]) -> None:
        for event in events:
            if "at" not in event:
                continue
            at = local_time(datetime.fromisoformat(event["at"]).timestamp())
            match event["event"]:
                case "PUBLISHED" | "SCHEDULED":
                    self.update(enqueued_at=self.enqueued_at or at)  # a relocated message is scheduled again
                case "CANCELLED":  # while it was delayed, perhaps before any queue could give it a status
                    self.update(finished_at=at)
                    self.fail("the task is cancelled")
                case "DELIVERED":
                    self.add_attempt(event["attempt"], event.get("actor", ""), at)
                case "NACKED":
                    self.errors.append(_from_reason(event.get("reason", "")))
                case "LEASE_LOST":
                    self.errors.append(_from_reason("lease lost"))
                case "DYING":
                    self.errors.append(_from_reason(event.get("reason", "").split(": ", 1)[-1]))

    def follow(self, last: Status) -> None:
        """Takes the status of the last job that the call leads to."""
        self.update(progress=last.progress)
        in_flow = last.chained or last.continued
        if last.ended:
            self._end(last)
        elif last.state == "leased" or in_flow:
            self.update(status=TaskResultStatus.RUNNING)

    def _end(self, status: Status) -> None:
        self.update(finished_at=status.ended_at and local_time(status.ended_at.timestamp()))
        try:
            self.update(status=TaskResultStatus.SUCCESSFUL, _return_value=result_of(status))
        except ResultUnavailable as error:
            self.update(status=TaskResultStatus.SUCCESSFUL, _return_value=error)
            self.errors.append(TaskError(exception_class_path="millrace.ResultUnavailable", traceback=str(error)))
        except TaskFailed as error:
            self.update(status=TaskResultStatus.FAILED)
            if status.state != "dead" or not self.errors:
                self.errors.append(_from_reason(str(error)))
