"""Helpers for the tests of applications."""

from collections.abc import Mapping
from datetime import UTC, datetime

from ._types import Job, Priority, to_bytes

__all__ = ["make_job"]


def make_job(
    value: object = b"",
    *,
    attempt: int = 1,
    key: str | bytes | None = None,
    headers: Mapping[str | bytes, str | bytes] | None = None,
    priority: Priority = "normal",
    topic: str = "test",
) -> Job:
    """Returns a job to call a handler with. The value is encoded as by `publish`."""
    return Job(topic, 0, 0, datetime.now(UTC), priority, key, headers or {}, to_bytes(value), False, attempt)
