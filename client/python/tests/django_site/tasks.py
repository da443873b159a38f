from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.dispatch import receiver
from django.tasks import TaskContext, TaskResult, task
from django.tasks.signals import task_enqueued, task_finished, task_started
from test_processes import tenant, until


@receiver([task_enqueued, task_started, task_finished])
def record(signal: object, task_result: TaskResult[..., Any], **_: object) -> None:
    name = "enqueued" if signal is task_enqueued else "started" if signal is task_started else "finished"
    with open(settings.SIGNALS_FILE, "a") as file:
        print(task_result.id, name, task_result.status, file=file)
    if name == "finished" and task_result.args == ["breaks a receiver"]:
        raise RuntimeError


@task
def echo(value: object) -> object:
    return {1} if value == "a set" else value


@task
def parse(text: str) -> None:
    raise json.JSONDecodeError(text, "", 0)


@task(takes_context=True)
def crash_once(context: TaskContext[Any, Any]) -> list[object]:
    if context.attempt == 1:
        os._exit(1)
    return [context.task_result.id, len(context.task_result.errors), tenant.get()]


@task(takes_context=True)
def own_id(context: TaskContext[Any, Any]) -> str:
    return context.task_result.id


@task
def await_file(file: str) -> None:
    until(Path(file).exists)


@task
def session() -> object:
    with connection.cursor() as cursor:
        cursor.execute("select pg_backend_pid()")
        return cursor.fetchone()


@task
async def async_session() -> object:
    return await sync_to_async(session.call)()


@task(backend="immediate", takes_context=True)
def elsewhere(context: TaskContext[Any, Any]) -> str:
    return context.task_result.backend
