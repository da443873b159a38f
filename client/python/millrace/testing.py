"""Helpers for the tests of applications."""

import contextlib
import functools
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from ._queues import QUEUE, Queues
from ._runner import Handler
from ._tasks import Tasks
from ._types import Job, Priority, State, Status, to_bytes

if TYPE_CHECKING:
    from django.tasks.backends.base import BaseTaskBackend

__all__ = ["make_job", "make_part", "working"]


def make_job(
    value: object = b"",
    *,
    attempt: int = 1,
    key: str | bytes | None = None,
    headers: Mapping[str | bytes, str | bytes] | None = None,
    priority: Priority = "normal",
    topic: str = "test",
    parts: Sequence[Status] = (),
) -> Job:
    """Returns a job to call a handler with. The value is encoded as by `publish`."""
    now = datetime.now(UTC)
    return Job(topic, 0, 0, now, priority, key, headers or {}, to_bytes(value), False, attempt, parts=parts)


def make_part(
    result: object = None, *, state: State = "acked", error: str | None = None, type: str | None = None
) -> Status:
    """Returns an ended part for `make_job`. The result is encoded as a handler's is."""
    text = None if result is None else to_bytes(result).decode()
    return Status(0, 0, None, "0", state, True, 1, error, text, None, datetime.now(UTC), type=type)


@contextlib.contextmanager
def working(app: "Tasks | BaseTaskBackend", queue: str = "default", *more_queues: str) -> Iterator[None]:
    """Runs the tasks of each queue on a thread, so that they see the test's mocks. `app` may be a Django backend."""
    queues, handler = (app._queues, app._run) if isinstance(app, Tasks) else _django_worker(app.alias)
    names = queue, *more_queues
    for name in names:
        queues.prepare(name)
    stop = threading.Event()
    with ThreadPoolExecutor(len(names)) as threads:
        workers = [threads.submit(queues.client.work, queues.topic(name), QUEUE, handler, stop=stop) for name in names]
        try:
            yield
        finally:
            stop.set()
            for worker in workers:
                worker.result()


def _django_worker(alias: str) -> tuple[Queues, Handler]:
    from .django._execute import load, run_in_test  # Django is optional

    return load(alias)._queues, functools.partial(run_in_test, alias)
