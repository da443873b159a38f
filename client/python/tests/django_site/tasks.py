from __future__ import annotations

import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, connections
from django.dispatch import receiver
from django.tasks import TaskContext, TaskResult, task
from django.tasks.signals import task_enqueued, task_finished, task_started
from test_processes import tenant, until

import millrace.django
from millrace._runner import GRACE

from .billing import moved as moved  # it was defined here once


@receiver([task_enqueued, task_started, task_finished])
def record(signal: object, task_result: TaskResult[..., Any], **_: object) -> None:
    name = "enqueued" if signal is task_enqueued else "started" if signal is task_started else "finished"
    with open(settings.SIGNALS_FILE, "a") as file:
        print(task_result.id, name, task_result.status, file=file)
    if name == "finished" and task_result.args == ["breaks a receiver"]:
        raise RuntimeError


@task
def echo(value: object) -> object:
    if value == "a failure":
        return millrace.Dead("returned")
    return {1} if value == "a set" else value


@task
def repeat(text: str, times: int) -> str:
    return text * times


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


@millrace.django.task
def needs_a_redrive() -> str:
    if "x-redriven" not in millrace.current_job().headers:
        raise millrace.Dead("not yet")
    return "at last"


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


def query_locally() -> None:
    with connections["local"].cursor() as cursor:
        cursor.execute("select 1")


@millrace.django.task(queue_name="endless")
async def hang(directory: str, blocks: bool) -> None:
    try:
        Path(directory, "started").touch()
        if blocks:
            await sync_to_async(time.sleep)(3600)
        while not Path(directory, "test over").exists():
            await asyncio.sleep(0.05)
    finally:
        if not blocks:
            await asyncio.sleep(1.5 * GRACE)  # a child process must not interrupt this
        await sync_to_async(query_locally)()
        Path(directory, "cleaned").touch()


@task(backend="immediate", takes_context=True)
def elsewhere(context: TaskContext[Any, Any]) -> str:
    return context.task_result.backend


@millrace.django.task(takes_context=True, job_timeout="1m", aliases=["django_site.tasks.former"])
def describe(context: TaskContext[Any, Any], number: float = 0) -> list[object]:
    job = millrace.current_job()
    return [context.task_result.id, job.key, job.headers.get("x-timeout-ms"), job.headers.get("colour")]


# Django's own decorator passes options on from 6.1.
@(task(job_timeout=0.1) if django.VERSION >= (6, 1) else millrace.django.task(job_timeout=0.1))
def too_slow() -> None:
    millrace.current_job().cancelled.wait()


describe.using(key="night").schedule(millrace.Schedule("nightly", cron="0 3 1 1 *", zone="Asia/Tokyo"), number=3)


@millrace.django.task
def square(n: int) -> int:
    return n * n


@millrace.django.task
def total(file: str) -> int:
    millrace.current_job().progress("adding")
    until(Path(file).exists)
    return sum(square.result_of(part) for part in millrace.current_job().parts)


@millrace.django.task
async def sum_squares(numbers: list[int], file: str) -> millrace.Batch[int]:
    return millrace.Batch([square.bind(n) for n in numbers], total.bind(file))


@millrace.django.task(max_attempts=10, queue_name="endless")
def persistent() -> str:
    return "done"


@millrace.django.task(max_attempts=1)
def join_rows() -> list[str]:
    return [needs_a_redrive.result_of(part) for part in millrace.current_job().parts]


@millrace.django.task(queue_name="idle")
def import_rows() -> millrace.Batch[list[str]]:
    row = needs_a_redrive.using(queue_name="idle").bind()
    return millrace.Batch([row, row], join_rows.using(queue_name="idle").bind())


@millrace.django.task(max_attempts=1)
def fail_once() -> None:
    raise ValueError("its only attempt")


@millrace.django.task
def start_with(name: str) -> millrace.Then[object]:
    steps: dict[str, millrace.Step[object]] = {
        "failure": fail_once.bind(),
        "idle queue": square.using(queue_name="idle").bind(2),
        "other backend": square.using(backend="immediate").bind(2),
    }
    return millrace.Then(steps[name])


@millrace.django.task
def list_steps() -> object:
    return [square.bind(1), square.bind(2)]
