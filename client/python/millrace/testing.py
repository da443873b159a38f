"""Helpers for the tests of applications."""

import contextlib
import functools
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from ._queues import QUEUE, Queues
from ._runner import Handler
from ._tasks import Tasks
from ._types import Job, Priority, to_bytes

if TYPE_CHECKING:
    from django.tasks.backends.base import BaseTaskBackend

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
def working(app: "Tasks | BaseTaskBackend", queue: str = "default") -> Iterator[None]:
    """Runs the tasks of a queue on a thread, so that they see the test's mocks. `app` may be a Django backend."""
    queues, handler = (app._queues, app._run) if isinstance(app, Tasks) else _django_worker(app.alias)
    queues.prepare(queue)
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        worker = thread.submit(queues.client.work, queues.topic(queue), QUEUE, handler, stop=stop)
        try:
            yield
        finally:
            stop.set()
            worker.result()


def _django_worker(alias: str) -> tuple[Queues, Handler]:
    from .django._execute import load, run_in_test  # Django is optional

    return load(alias)._queues, functools.partial(run_in_test, alias)
