"""Client and job worker for the millrace message broker."""

from ._admin import QueueInfo, Redriven, ScheduleInfo, TopicInfo
from ._async import AsyncClient
from ._client import Client
from ._durations import Duration
from ._errors import (
    BatchError,
    CallFailed,
    Dead,
    MillraceError,
    NoWorkerError,
    Release,
    RetryIn,
    Snooze,
    UnknownOutcomeError,
)
from ._flows import Batch, Emit, Event, Step, Then
from ._hook import Hook
from ._pool import Processes
from ._positions import Position
from ._queues import ResultUnavailable, TaskFailed
from ._rewind import Rewound, RewoundPartition, WithdrawnRewind
from ._runner import Handler
from ._schedules import Schedule
from ._sets import SetHandler
from ._tasks import Task, TaskHandle, Tasks, current_job
from ._types import TOMBSTONE, Job, Message, Outgoing, Page, Priority, Published, Status

__all__ = [
    "TOMBSTONE",
    "AsyncClient",
    "Batch",
    "BatchError",
    "CallFailed",
    "Client",
    "Dead",
    "Duration",
    "Emit",
    "Event",
    "Handler",
    "Hook",
    "Job",
    "Message",
    "MillraceError",
    "NoWorkerError",
    "Outgoing",
    "Page",
    "Position",
    "Priority",
    "Processes",
    "Published",
    "QueueInfo",
    "Redriven",
    "Release",
    "ResultUnavailable",
    "RetryIn",
    "Rewound",
    "RewoundPartition",
    "Schedule",
    "ScheduleInfo",
    "SetHandler",
    "Snooze",
    "Status",
    "Step",
    "Task",
    "TaskFailed",
    "TaskHandle",
    "Tasks",
    "Then",
    "TopicInfo",
    "UnknownOutcomeError",
    "WithdrawnRewind",
    "current_job",
]
