"""Helpers for the tests of applications."""

import asyncio
import contextlib
import functools
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from ._client import Client
from ._database import aexecute, execute
from ._errors import from_problem
from ._http import JSON_LINES, Request, parse, topic_path
from ._outbox import TABLE, quoted
from ._queues import QUEUE, Queues
from ._runner import Handler
from ._tasks import Tasks
from ._types import Job, Priority, State, Status, to_bytes

if TYPE_CHECKING:
    from django.tasks.backends.base import BaseTaskBackend

__all__ = ["adrain_outbox", "drain_outbox", "make_job", "make_part", "working"]

_WAITING_ROWS = "SELECT seq, topic, message FROM {} WHERE refusal IS NULL ORDER BY seq"
_DELETE_ROW = "DELETE FROM {} WHERE topic = $1 AND seq = $2"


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
def working(app: Tasks | BaseTaskBackend, queue: str = "default", *more_queues: str) -> Iterator[None]:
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


def drain_outbox(connection: object, client: Client, *, table: str = TABLE) -> int:
    """Replaces the relay in a test: publishes the waiting rows, deletes them, and returns their number.

    It uses a connection or session of psycopg, SQLAlchemy or Django, and does not commit. Unlike the relay, it creates
    missing topics, and raises MillraceError if the broker refuses a row.
    """
    rows = execute(connection, _WAITING_ROWS.format(quoted(table)))
    for seq, topic, message in rows:
        _publish_row(client, topic, message)
        execute(connection, _DELETE_ROW.format(quoted(table)), topic, seq)
    return len(rows)


async def adrain_outbox(connection: object, client: Client, *, table: str = TABLE) -> int:
    """`drain_outbox` for an asynchronous connection or session of asyncpg, psycopg or SQLAlchemy."""
    rows = await aexecute(connection, _WAITING_ROWS.format(quoted(table)))
    for seq, topic, message in rows:
        await asyncio.to_thread(_publish_row, client, topic, message)
        await aexecute(connection, _DELETE_ROW.format(quoted(table)), topic, seq)
    return len(rows)


def _publish_row(client: Client, topic: str, message: str) -> None:
    request = Request("POST", topic_path(topic, "batch"), message.encode(), None, JSON_LINES)
    (result,) = parse(client._session().http.send_once(request).body)["results"]
    if not result["ok"]:
        raise from_problem(result["error"])
