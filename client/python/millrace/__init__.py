"""Client and job worker for the millrace message broker."""

from ._client import AsyncClient
from ._errors import Dead, MillraceError, Release, RetryIn, Snooze, UnknownOutcomeError
from ._sync import Client
from ._types import Duration, Job, Message, Page, Priority, Published, Status
from ._worker import Handler

__all__ = [
    "AsyncClient",
    "Client",
    "Dead",
    "Duration",
    "Handler",
    "Job",
    "Message",
    "MillraceError",
    "Page",
    "Priority",
    "Published",
    "Release",
    "RetryIn",
    "Snooze",
    "Status",
    "UnknownOutcomeError",
]
