"""Runs Django's tasks in a worker."""

import asyncio
import functools
import inspect
import traceback
from collections.abc import Awaitable, Callable

import django
from asgiref.sync import async_to_sync
from django import db
from django.core.management.base import CommandError
from django.tasks import TaskContext, TaskResultStatus, task_backends
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._command import configure_logging
from .._early_id import RESULT_HEADER
from .._errors import Dead, MillraceError, Release, Snooze, raise_if_failure
from .._flows import Flow, refuse_steps_in
from .._http import topic_path
from .._outcome import set_reason, task_result
from .._queues import QUEUE, TaskCall, attempt_limit
from .._runner import awaits_coroutine
from .._tasks import running_job
from .._threads import log
from .._types import ATTEMPTS_HEADER, ID_HEADER, MAX_ATTEMPTS, Fields, Job, Published, _Event
from ._backend import Backend
from ._lookup import ResultID, get, history
from ._result import Result, class_path, local_time, to_reason


class NotJSON(Dead):
    """Django counts such a return value as a failure with the original error. No retry cures it."""

    def __init__(self, original: Exception) -> None:
        super().__init__(f"the return value is not JSON: {original}")
        self.original = original


def load(alias: str) -> Backend:
    backend = task_backends[alias] if alias in task_backends.settings else None
    if not isinstance(backend, Backend):
        raise CommandError(f'TASKS[{alias!r}]["BACKEND"] is not millrace.django.Backend')
    backend._tasks()
    configure_logging()
    return backend


def set_up_process(alias: str) -> None:
    django.setup()
    load(alias)


def run(alias: str, worker: str, job: Job) -> object:
    backend = load(alias)
    call = TaskCall.decode(job.value)
    queue = job.topic.removeprefix(backend._queues.topic(""))
    events = _history(backend, job, deferred="run_after" in call.more or "deferred" in call.more)
    ticket = next((event["from_ticket"] for event in events if "from_ticket" in event), None)
    id = ResultID(queue, Published(job.partition, job.offset, ticket), str(job.headers.get(ID_HEADER, "")))
    result = backend._result(id, call)
    result.update(id=str(job.headers.get(RESULT_HEADER, id)))
    result.add_history(events)
    enqueued_at = result.enqueued_at or local_time(job.timestamp.timestamp())
    result.update(status=TaskResultStatus.RUNNING, enqueued_at=enqueued_at)
    result.add_attempt(job.attempt, worker, timezone.now())
    running_job.set(job)
    _close_stale_connections()
    try:
        return task_result(_call(backend, result, job))
    finally:
        db.reset_queries()
        db.close_old_connections()


def run_in_test(alias: str, job: Job) -> object:
    """A connection that stayed open in the worker's thread would keep the test database from being dropped."""
    try:
        return run(alias, "test", job)
    finally:
        db.connections.close_all()


def _history(backend: Backend, job: Job, deferred: bool) -> list[Fields]:
    """A deferred task cannot run without its history, which has the ticket of its result ID."""
    if job.attempt == 1 and not deferred:
        return []
    try:
        return history(backend._queues.client, job.topic, Published(job.partition, job.offset))
    except MillraceError as error:
        log.warning("cannot read the history of a task in %s: %s", job.topic, error)
        if not deferred:
            return []
        if error.retriable:
            raise Snooze(1) from error
        raise


def _close_stale_connections() -> None:
    db.close_old_connections()
    # Without CONN_HEALTH_CHECKS, Django would find a broken persistent connection only by failing a job on it.
    for connection in db.connections.all(initialized_only=True):
        if connection.connection is not None and not connection.is_usable():
            connection.close()


def _call(backend: Backend, result: Result, job: Job) -> object:
    context: list[object] = [TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        task_started.send(type(backend), task_result=result)
        if inspect.iscoroutinefunction(result.task.func):
            value = _call_async(job, functools.partial(result.task.acall, *context, *result.args, **result.kwargs))
        else:
            value = result.task.call(*context, *result.args, **result.kwargs)
        raise_if_failure(value)
        continues = isinstance(value, Flow)
        return_value = None if continues else _normalize(value)
    except BaseException as error:
        result.update(status=TaskResultStatus.READY)
        if not isinstance(error, Release | Snooze):
            shown = error.original if isinstance(error, NotJSON) else error
            set_reason(error, to_reason(shown))
            result.errors.append(TaskError(exception_class_path=class_path(shown), traceback=traceback.format_exc()))
            if isinstance(error, Dead) or _is_last_attempt(backend, job):
                result.update(status=TaskResultStatus.FAILED, finished_at=timezone.now())
        task_finished.send_robust(type(backend), task_result=result)  # here, because receivers read sys.exc_info()
        raise
    result.update(status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=return_value)
    task_finished.send_robust(type(backend), task_result=result)  # a failing receiver must not repeat the task
    return value if continues else return_value


def _call_async(job: Job, function: Callable[[], Awaitable[object]]) -> object:
    """Runs a coroutine as Django's `Task.call` does, and cancels it when the job is cancelled.

    With async_to_sync, the task's queries run on this thread, whose connections `run` checks and closes.
    """

    async def cancellable() -> object:
        awaits_coroutine.set(False)  # what the task passes to sync_to_async inherits this, and can be interrupted
        task = asyncio.current_task()
        assert task and isinstance(job.cancelled, _Event)
        with job.cancelled.calling(lambda: task.get_loop().call_soon_threadsafe(task.cancel)):
            return await function()

    token = awaits_coroutine.set(True)
    try:
        return async_to_sync(cancellable)()
    finally:
        awaits_coroutine.reset(token)


def _normalize(value: object) -> object:
    try:
        return normalize_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        refuse_steps_in(value)
        error.add_note("the return value is not JSON")
        raise NotJSON(error) from error


def _is_last_attempt(backend: Backend, job: Job) -> bool:
    own_limit = job._number_header(ATTEMPTS_HEADER, MAX_ATTEMPTS)
    if own_limit and own_limit <= job.attempt:
        return True
    try:
        queue = get(backend._queues.client, topic_path(job.topic, "queues", QUEUE), {"partial": "true"})
    except MillraceError:
        return True  # a needless report of a failure does less harm than a missing one
    return 0 < attempt_limit(own_limit or 0, int(queue["settings"]["max_attempts"])) <= job.attempt
