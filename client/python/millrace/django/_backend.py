"""Enqueues Django's tasks, and reads their results."""

from __future__ import annotations  # Django's classes are generic only in its type stubs

import functools
import importlib
import sys
import time
from collections.abc import Sequence
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.dispatch import receiver
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone
from django.utils.json import normalize_json
from django.utils.module_loading import autodiscover_modules, import_string

from .._client import Client
from .._errors import Dead, MillraceError
from .._queues import DEFAULTS, PublishOptions, Queues, TaskCall, new_id
from .._runner import check_handler
from .._types import Priority
from ._lookup import ResultID, history, read_call, read_status
from ._result import Result, local_time

OPTIONS = {"URL", "TOKEN", "SSL", "HOOK", "PREFIX", "QUEUE_SETTINGS", "IMPORTS"}
NOT_FOUND = {"UNKNOWN_JOB", "UNKNOWN_TOPIC", "UNKNOWN_PARTITION", "OFFSET_OUT_OF_RANGE", "BAD_NAME"}

# Shared by all backends: Django creates one for each thread, and using(backend=) sends a task to any alias.
_registered: dict[str, Task[..., Any]] = {}


@functools.cache
def _open(alias: str) -> Queues:
    options = settings.TASKS[alias].get("OPTIONS", {})
    hook = import_string(options["HOOK"])() if "HOOK" in options else None
    client = Client(options.get("URL"), token=options.get("TOKEN"), ssl=options.get("SSL"), hook=hook)
    defaults = {**DEFAULTS, "strict_lanes": True}  # supports_priority promises an order
    return Queues(client, options.get("PREFIX", "tasks"), options.get("QUEUE_SETTINGS", {}), defaults)


@functools.cache
def _discover(*modules: str) -> None:
    autodiscover_modules("tasks")
    for module in modules:
        importlib.import_module(module)
    # A task that is declared for another kind of backend has not passed validate_task.
    for name in sys.modules.keys() & {*modules, *(f"{app.name}.tasks" for app in apps.get_app_configs())}:
        for value in list(vars(sys.modules[name]).values()):
            if issubclass(type(value), Task):  # isinstance would evaluate Django's lazy objects
                _registered.setdefault(value.module_path, value)


@receiver(setting_changed)
def _forget_clients(setting: str, **_: object) -> None:
    if setting == "TASKS":
        _open.cache_clear()


def _lane(priority: int) -> Priority:
    if priority > 0:
        return "critical" if priority >= 50 else "high"
    if priority < 0:
        return "background" if priority <= -50 else "low"
    return "normal"


class Backend(BaseTaskBackend):
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := self.options.keys() - OPTIONS:
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has the options {sorted(unknown)}; use {sorted(OPTIONS)}")

    @property
    def _queues(self) -> Queues:
        return _open(self.alias)

    def _tasks(self) -> dict[str, Task[..., Any]]:
        _discover(*self.options.get("IMPORTS", ()))
        return _registered

    def validate_task(self, task: Task[..., Any]) -> None:
        """Also registers the task: Django has no registry, but calls this from @task."""
        super().validate_task(task)
        check_handler(task.func)
        _registered.setdefault(task.module_path, task)

    def enqueue(self, task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Result:
        self.validate_task(task)
        token, now = new_id(), timezone.now()
        options = PublishOptions(id=token, priority=_lane(task.priority))
        more: dict[str, float] = {"priority": task.priority}
        if task.run_after:
            more["run_after"] = task.run_after.timestamp()
            if (delay := more["run_after"] - time.time()) > 0:
                options["delay"] = delay
                more["enqueued_at"] = now.timestamp()  # the trace loses it if the wait outlasts the retention
        named = {name: normalize_json(value) for name, value in kwargs.items()}
        call = TaskCall(task.module_path, [normalize_json(v) for v in args], named, more)
        at = self._queues.enqueue(task.queue_name, call, **options)
        result = Result.of(task, str(ResultID(task.queue_name, at, token)), call)
        result.update(enqueued_at=now)
        task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        try:
            id = ResultID.parse(result_id)
            if self.queues and id.queue not in self.queues:
                raise LookupError("the backend has no such queue")
            client, topic = self._queues.client, self._queues.topic(id.queue)
            status = read_status(client, topic, id.at)  # first, so that a finished job has all its events
            events = history(client, topic, id.at)
            result = self._result(id, read_call(client, topic, id, events))
        except (LookupError, Dead, MillraceError) as error:
            if isinstance(error, MillraceError) and error.code not in NOT_FOUND:
                raise
            raise TaskResultDoesNotExist(f"{result_id}: {error}") from error
        result.add_history(events)
        if status and status.ended and not result.is_finished:
            result.end(status)
        elif status and status.state == "leased":
            result.update(status=TaskResultStatus.RUNNING)
        return result

    def _result(self, id: ResultID, call: TaskCall) -> Result:
        run_after = local_time(call.more["run_after"]) if "run_after" in call.more else None
        task = call.find(self._tasks())
        task = task.using(
            backend=self.alias, queue_name=id.queue, priority=call.more.get("priority"), run_after=run_after
        )
        result = Result.of(task, str(id), call)
        if "enqueued_at" in call.more:
            result.update(enqueued_at=local_time(call.more["enqueued_at"]))
        return result
