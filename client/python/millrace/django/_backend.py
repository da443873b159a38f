"""Enqueues Django's tasks, and reads their results."""

from __future__ import annotations  # Django's classes are generic only in its type stubs

import asyncio
import functools
import hashlib
import math
import re
import secrets
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from asgiref.sync import sync_to_async
from django import tasks
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import transaction
from django.dispatch import receiver
from django.tasks import TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.urls import get_urlconf
from django.utils import timezone
from django.utils.module_loading import import_string

from .._async import AsyncClient
from .._batch import encode_line
from .._client import Client, is_revision
from .._durations import Duration, seconds
from .._early_id import DIGEST_HEADER, RESULT_HEADER, EarlyID, digest_of
from .._errors import Dead, MillraceError
from .._flows import Step
from .._http import time_limit
from .._outbox import Polling, row_of_call
from .._queues import DEFAULTS, QUEUE, PublishOptions, Queues, TaskCall, new_id, refuse_capped_attempts
from .._runner import check_handler
from .._types import ID, Fields, Job, Outgoing, Published
from ._commit import add_to_outbox, database_alias, find_in_outbox, open_transaction
from ._lookup import ResultID, history, later_history, read_call, read_statuses
from ._registry import discover, register, registered
from ._result import Result, local_time
from ._task import Task, call_of, options_of

OPTIONS = {
    "URL",
    "TOKEN",
    "SSL",
    "HOOK",
    "PREFIX",
    "QUEUE_SETTINGS",
    "TOPIC_SETTINGS",
    "REVISION",
    "COMPLETE",
    "IMPORTS",
    "TIMEOUT",
    "ON_COMMIT",
    "OUTBOX",
}
NOT_FOUND = {"UNKNOWN_JOB", "UNKNOWN_TOPIC", "UNKNOWN_PARTITION", "OFFSET_OUT_OF_RANGE", "BAD_NAME"}

# In seconds.
DEFAULT_TIMEOUT = 30  # also the least for a worker's own requests
WEB_TIMEOUT = 10  # longer than a failover, and short enough to answer before the web server gives up


@functools.cache
def _open(alias: str) -> Queues:
    options = settings.TASKS[alias].get("OPTIONS", {})
    hook = import_string(options["HOOK"])() if "HOOK" in options else None
    timeout = max(DEFAULT_TIMEOUT, _timeout_of(alias, options))
    client = Client(options.get("URL"), token=options.get("TOKEN"), ssl=options.get("SSL"), timeout=timeout, hook=hook)
    defaults = {**DEFAULTS, "strict_lanes": True}  # supports_priority promises an order
    prefix = options.get("PREFIX", "tasks")
    queues, topics = options.get("QUEUE_SETTINGS", {}), options.get("TOPIC_SETTINGS", {})
    return Queues(client, prefix, queues, defaults, topics, options.get("REVISION"), options.get("COMPLETE", False))


@receiver(setting_changed)
def _forget_clients(setting: str, **_: object) -> None:
    if setting == "TASKS":
        _open.cache_clear()


def _timeout_of(alias: str, options: Fields) -> float:
    try:
        timeout = seconds(options.get("TIMEOUT", DEFAULT_TIMEOUT))
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"the TIMEOUT of TASKS[{alias!r}]: {error}") from error
    if not 0 < timeout < math.inf:
        raise ImproperlyConfigured(f"the TIMEOUT of TASKS[{alias!r}] must be positive and finite")
    return timeout


def _message_id(own: ID | None, waits_for_commit: bool) -> str:
    """It becomes part of the result ID, which Django limits to 63 characters and applications put into URLs."""
    if own is None:  # only a result ID without a position needs the longer form, which has the time
        return new_id() if waits_for_commit else secrets.token_hex(10)
    text = str(own)
    return text if re.fullmatch(r"[\w.-]{1,32}", text, re.ASCII) else hashlib.sha256(text.encode()).hexdigest()[:32]


def _with_times(call: TaskCall, task: tasks.Task[..., Any], now: datetime, has_own_id: bool) -> TaskCall:
    """The broker refuses a repeated ID with another value, so a call with its own ID gets no times."""
    times: Fields
    if has_own_id:
        times = {"deferred": True} if task.run_after else {}
    else:
        run_after = {"run_after": task.run_after.timestamp()} if task.run_after else {}
        times = {**run_after, "enqueued_at": now.timestamp()}
    return call._replace(more={**call.more, **times})


class Backend(BaseTaskBackend):
    task_class = Task
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := self.options.keys() - OPTIONS:
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has the options {sorted(unknown)}; use {sorted(OPTIONS)}")
        revision = self.options.get("REVISION")
        if revision is not None and not is_revision(revision):
            raise ImproperlyConfigured(f"the REVISION of TASKS[{alias!r}] must be an int from 1 to 2^53: {revision!r}")
        if not isinstance(self.options.get("COMPLETE", False), bool):  # "false" from the environment would be true
            raise ImproperlyConfigured(f"the COMPLETE of TASKS[{alias!r}] must be True or False")
        self._configured_timeout = _timeout_of(alias, self.options)
        self._outbox = database_alias(self.options.get("OUTBOX", False))
        if self._outbox and self._outbox not in settings.DATABASES:
            raise ImproperlyConfigured(f"the OUTBOX of TASKS[{alias!r}] must be True or an alias in DATABASES")

    @property
    def _timeout(self) -> float:
        in_web_request = get_urlconf() is not None  # Django sets it for each request, under WSGI and ASGI
        return WEB_TIMEOUT if in_web_request and "TIMEOUT" not in self.options else self._configured_timeout

    @property
    def _queues(self) -> Queues:
        return _open(self.alias)

    def _tasks(self) -> Mapping[str, tasks.Task[..., Any]]:
        discover(*self.options.get("IMPORTS", ()))
        return registered

    def validate_task(self, task: tasks.Task[..., Any]) -> None:
        """Also registers the task: Django has no registry, but calls this from @task."""
        super().validate_task(task)
        check_handler(task.func)
        if isinstance(task, Task):
            queues = self.options.get("QUEUE_SETTINGS", {})
            refuse_capped_attempts(task.module_path, task.max_attempts, task.queue_name, queues)
        register(task)

    def enqueue(self, task: tasks.Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Result:
        self.validate_task(task)
        if outbox := self._outbox_of(task):
            return self._enqueue_in_outbox(outbox, task, call_of(task, args, kwargs, {}))
        options = options_of(task)
        has_own_id = "id" in options
        database = open_transaction(self._on_commit(task))
        token = _message_id(options.get("id"), waits_for_commit=database is not None)
        call = call_of(task, args, kwargs, {})
        result = Result.of(task, "", call)

        def publish(early_id: EarlyID | None) -> None:
            now = timezone.now()
            final = options_of(task) | PublishOptions(id=token)  # again, because the delay counts from now
            timed = _with_times(call, task, now, has_own_id)
            if early_id:
                final["headers"] = {**options.get("headers", {}), RESULT_HEADER: str(early_id)}
            elif has_own_id and "HOOK" in self.options:  # a repeat that waits for a commit must recognize this call
                final["headers"] = {**options.get("headers", {}), DIGEST_HEADER: digest_of(timed.encode().encode())}
            with time_limit(self._timeout):
                at = self._queues.enqueue(task.queue_name, timed, **final)
            result.update(id=str(early_id or ResultID(task.queue_name, at, token)), enqueued_at=now)
            task_enqueued.send(type(self), task_result=result)

        if database:
            encode_line(Outgoing(call.encode(), **options))  # a bad argument or option must raise before the commit
            value = _with_times(call, task, timezone.now(), has_own_id).encode()
            early_id = EarlyID.of(task.queue_name, token, options, value.encode())
            result.update(id=str(early_id))
            transaction.on_commit(lambda: publish(early_id), using=database)
        else:
            publish(None)
        return result

    def _outbox_of(self, task: tasks.Task[..., Any]) -> str | None:
        """A task's own `on_commit` can choose not to wait, or to wait for another database."""
        if isinstance(task, Task) and task.on_commit is not None and database_alias(task.on_commit) != self._outbox:
            return None
        return self._outbox

    def _enqueue_in_outbox(self, database: str, task: tasks.Task[..., Any], call: TaskCall) -> Result:
        now = timezone.now()
        options = options_of(task)
        token = _message_id(options.get("id"), waits_for_commit=True)
        timed = _with_times(call, task, now, has_own_id="id" in options)
        early_id = EarlyID.of(task.queue_name, token, options, timed.encode().encode())
        options["id"] = token
        options["headers"] = {**options.get("headers", {}), RESULT_HEADER: str(early_id)}
        add_to_outbox(database, row_of_call(self._queues, task.queue_name, timed, options))
        result = Result.of(task, str(early_id), call)
        result.update(enqueued_at=now)
        task_enqueued.send(type(self), task_result=result)
        return result

    def _on_commit(self, task: tasks.Task[..., Any]) -> bool | str:
        default: bool | str = self.options.get("ON_COMMIT", False)
        return task.on_commit if isinstance(task, Task) and task.on_commit is not None else default

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        return self._read_in_time(result_id)[1]

    def get_progress(self, result_id: str) -> str | None:
        """Returns what the running job of a call has last reported, or how many parts of its batch have ended."""
        return self._read_in_time(result_id)[1].progress

    async def aget_progress(self, result_id: str) -> str | None:
        return await sync_to_async(self.get_progress)(result_id)

    def _step(self, queue: str, call: TaskCall, options: PublishOptions) -> Step[Any]:
        return call.step(self._queues.topic(queue), options, functools.partial(self._prepare_step, queue))

    def _prepare_step(self, queue: str, parent: Job) -> None:
        if not parent.topic.startswith(self._queues.topic("")):
            raise Dead(f"a step of the backend {self.alias!r} cannot continue a job of another one")
        self._queues.prepare_step(queue, parent)

    def cancel(self, result_id: str) -> TaskResult[..., Any]:
        """Cancels a call unless it has finished, and returns its result. Raises as `get_result` does."""
        self._tasks()
        with time_limit(self._timeout):
            id, result = self._read(result_id)  # which checks that the job at that position is this call
            if result.is_finished:
                return result
            if id is None:  # deleting the row would race with the relay
                raise MillraceError("UNAVAILABLE", "the call is still in the outbox; cancel it once it is published")
            self._queues.client.cancel(*self._job(id))
            return self._read(result_id)[1]

    async def acancel(self, result_id: str) -> TaskResult[..., Any]:
        return await sync_to_async(self.cancel)(result_id)

    def wait_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[..., Any]:
        """Returns the result once the call has finished, successfully or not, or raises TimeoutError."""
        polling = Polling(timeout)
        id, result = self._read_in_time(result_id)
        while id is None and not result.is_finished:
            time.sleep(polling.pause())
            id, result = self._read_in_time(result_id)
        if id is None or result.is_finished:
            return result
        self._queues.client.wait(*self._job(id), timeout=polling.time_left())
        return self.get_result(result_id)

    async def await_result(self, result_id: str, timeout: Duration | None = None) -> TaskResult[..., Any]:
        polling = Polling(timeout)
        id, result = await sync_to_async(self._read_in_time)(result_id)
        while id is None and not result.is_finished:
            await asyncio.sleep(polling.pause())
            id, result = await sync_to_async(self._read_in_time)(result_id)
        if id is None or result.is_finished:
            return result
        await AsyncClient._sharing(self._queues.client).wait(*self._job(id), timeout=polling.time_left())
        return await self.aget_result(result_id)

    def _read_in_time(self, result_id: str) -> tuple[ResultID | None, Result]:
        self._tasks()  # imports, which must not use up the timeout
        with time_limit(self._timeout):
            return self._read(result_id)

    def _job(self, id: ResultID) -> tuple[str, str, Published]:
        return self._queues.topic(id.queue), QUEUE, id.at

    def _read(self, result_id: str) -> tuple[ResultID | None, Result]:
        """Also returns the position of the call, unless that is in the outbox."""
        try:
            id = EarlyID.parse(result_id) or ResultID.parse(result_id)
            if self.queues and id.queue not in self.queues:
                raise LookupError("the backend has no such queue")
            client, topic = self._queues.client, self._queues.topic(id.queue)
            if isinstance(id, EarlyID):
                # The table comes first, because the relay deletes a row only after it has published it.
                if unpublished := self._read_outbox(topic, id):
                    return None, unpublished
                at = id.locate(client, topic, may_be_late=self._outbox is not None)
                if at is None:
                    raise LookupError("the topic has no such job")
                id = ResultID(id.queue, at, id.token)
            own, last = read_statuses(client, topic, id.at)  # first, so that a finished job has all its events
            events = history(client, topic, id.at)
            result = self._result(id, read_call(client, topic, id, events))
            if own and last:
                events += later_history(client, topic, own, last)
        except (LookupError, Dead, MillraceError) as error:
            if isinstance(error, MillraceError) and error.code not in NOT_FOUND:
                raise
            raise TaskResultDoesNotExist(f"{result_id}: {error}") from error
        result.update(id=result_id)
        result.add_history(events)
        if last and not result.is_finished:
            result.follow(last)
        return id, result

    def _read_outbox(self, topic: str, id: EarlyID) -> Result | None:
        row = find_in_outbox(self._outbox, topic, id) if self._outbox else None
        if row is None:
            return None
        result = self._result(id, row.call)
        if row.refusal is not None:
            result.fail(f"the relay has set the call aside: {row.refusal}")
        return result

    def _result(self, id: ResultID | EarlyID, call: TaskCall) -> Result:
        run_after = local_time(call.more["run_after"]) if "run_after" in call.more else None
        task = call.find(self._tasks())
        if isinstance(task, Task) and task.queue_name != id.queue:
            task = task.using(max_attempts=None)  # the call carries its own limit, and this queue may allow no more
        task = task.using(
            backend=self.alias, queue_name=id.queue, priority=call.more.get("priority"), run_after=run_after
        )
        result = Result.of(task, str(id), call)
        if "enqueued_at" in call.more:
            result.update(enqueued_at=local_time(call.more["enqueued_at"]))
        return result
