"""Helpers for the tests of applications."""

import contextlib
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from ._queues import QUEUE
from ._tasks import Tasks
from ._types import Job, Priority, to_bytes

__all__ = ["make_job", "working"]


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


@contextlib.contextmanager
def working(app: Tasks, queue: str = "default") -> Iterator[None]:
    """Runs the tasks of a queue on a thread, so that they see the test's mocks."""
    queues = app._queues
    queues.prepare(queue)
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        worker = thread.submit(queues.client.work, queues.topic(queue), QUEUE, app._run, stop=stop)
        try:
            yield
        finally:
            stop.set()
            worker.result()
