"""Lets a handler publish to its own topic although that is full."""

from contextvars import ContextVar

from ._errors import BatchError, MillraceError

handled_topic: ContextVar[str | None] = ContextVar("millrace_handled_topic", default=None)
"""The topic of the job whose handler is running. It applies to the publishes of every client."""

FULL_TOPIC_DELAY = 5.0  # seconds for which a job is snoozed if its topic has refused even a handler


def full_topic_refusal(error: BaseException) -> MillraceError | None:
    """Returns the refusal, if a handler has failed because its own topic had no room for a publish."""
    causes = [error, error.__cause__]
    failures = [cause for cause in causes if isinstance(cause, MillraceError)]
    for failure in list(failures):
        if isinstance(failure, BatchError):
            failures += [result for result in failure.results if isinstance(result, MillraceError)]
    return next((failure for failure in failures if failure._emitted and failure._setting == "max_backlog"), None)
