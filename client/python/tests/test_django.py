"""The backend for django.tasks, with a worker in another process and a real PostgreSQL."""

from __future__ import annotations

import asyncio
import contextlib
import glob
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import django
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.tasks import TaskResult, default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone
from test_processes import until
from test_tasks import HERE, running

from millrace import Client, ResultUnavailable, TaskFailed
from millrace.django import Backend


@pytest.fixture(scope="module")
def tasks(millrace_url: str) -> Iterator[Any]:
    # Not tmp_path: another user must reach PostgreSQL's directory, and the path of its socket must be short.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DJANGO_SETTINGS_MODULE", "django_site.settings")
        patch.setenv("SIGNALS_FILE", directory + "/signals")
        patch.setenv("PGHOST", directory)
        patch.setenv("PGUSER", "postgres")
        django.setup()
        from django_site import tasks

        Client().request("POST", "/v1/topics", {"name": "site.default", "settings": {"partitions": 4}})
        # It has forgotten every ID, as any topic has after ten minutes.
        Client().request("POST", "/v1/topics", {"name": "site.idle", "settings": {"id_window": "0"}})
        with running(sys.executable, "-m", "django", "millrace_worker", "--queue", "default=1"):
            yield tasks


def finish(result: TaskResult[..., Any]) -> TaskResult[..., Any]:
    def finished() -> bool:
        result.refresh()
        return result.is_finished

    until(finished)
    return result


def signals(result: TaskResult[..., Any]) -> list[str]:
    """Returns those of the worker, which may come before the producer's."""
    lines = [line.split(" ", 1) for line in Path(settings.SIGNALS_FILE).read_text().splitlines()]
    lines.remove([result.id, "enqueued READY"])
    return [text for id, text in lines if id == result.id]


def test_results(tasks: Any) -> None:
    for value in None, "", "null", {"é": [1]}, "breaks a receiver":
        result = tasks.echo.get_result(finish(tasks.echo.enqueue(value)).id)
        assert (result.return_value, result.args, result.attempts, result.errors) == (value, [value], 1, [])
        assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
        assert signals(result) == ["started RUNNING", "finished SUCCESSFUL"]
    assert finish(asyncio.run(tasks.echo.aenqueue(value=1))).return_value == 1


def test_a_result_that_does_not_fit_is_reported(tasks: Any) -> None:
    result = finish(tasks.echo.enqueue("x" * 2000))
    assert (result.status, result.errors[0].exception_class) == ("SUCCESSFUL", ResultUnavailable)
    with pytest.raises(ResultUnavailable, match="2002 bytes"):
        _ = result.return_value
    result = finish(tasks.echo.enqueue("a set"))
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert "not JSON" in result.errors[0].traceback


def test_errors(tasks: Any) -> None:
    result = finish(tasks.parse.enqueue("é\n" * 2000))
    assert (result.status, [error.exception_class for error in result.errors]) == ("FAILED", [json.JSONDecodeError] * 2)
    assert all("in parse\n    raise json" in error.traceback for error in result.errors)
    assert signals(result) == ["started RUNNING", "finished READY", "started RUNNING", "finished FAILED"]
    result = finish(tasks.crash_once.enqueue())
    assert (result.return_value, result.errors[0].exception_class) == ([result.id, 1, "acme"], TaskFailed)


def test_priorities(tasks: Any, tmp_path: Path) -> None:
    first = tasks.await_file.enqueue(str(tmp_path / "file"))
    until(lambda: tasks.await_file.get_result(first.id).status == "RUNNING")
    priorities = [-50, -49, 0, 49, 50] * 3
    ids = [tasks.echo.using(priority=priority).enqueue(0).id for priority in priorities]
    (tmp_path / "file").touch()
    results = sorted((finish(tasks.echo.get_result(id)) for id in ids), key=lambda result: str(result.started_at))
    assert [result.task.priority for result in results] == sorted(priorities, reverse=True)


def test_run_after(tasks: Any) -> None:
    for seconds in 0.3, -5:
        due = timezone.now() + timedelta(seconds=seconds)
        result = finish(tasks.own_id.using(run_after=due).enqueue())
        assert result.return_value == result.id and result.started_at and result.started_at >= due
        assert tasks.own_id.get_result(result.id).task.run_after == due
    later = tasks.echo.using(run_after=timezone.now() + timedelta(days=100))
    enqueued = later.enqueue("a")
    waiting = tasks.echo.get_result(enqueued.id)
    assert waiting.enqueued_at == enqueued.enqueued_at
    assert (waiting.status, waiting.args, waiting.task) == ("READY", ["a"], later)


def delayed_path(result: TaskResult[..., Any]) -> str:
    queue, partition, ticket, _ = result.id.split(":")
    return f"/v1/topics/site.{queue}/delayed/{partition}/{ticket[1:]}"


@pytest.mark.parametrize("queue", ["default", "idle"])
def test_a_large_deferred_task_is_read_before_and_after_it_is_cancelled(tasks: Any, queue: str) -> None:
    value = "é" * 100_000
    id = tasks.echo.using(queue_name=queue, run_after=timezone.now() + timedelta(days=100)).enqueue(value).id
    result = tasks.echo.get_result(id)
    assert (result.status, result.args) == ("READY", [value])
    with pytest.raises(TaskResultDoesNotExist):
        tasks.echo.get_result(id + "0")
    if queue == "idle":  # as if no worker had started
        Client().request("DELETE", "/v1/topics/site.idle/queues/workers")
    Client().request("DELETE", delayed_path(result))
    result = tasks.echo.get_result(id)
    assert (result.status, result.args, result.attempts) == ("FAILED", [value], 0)
    assert [error.traceback for error in result.errors] == ["the task is cancelled"]
    assert result.enqueued_at <= result.finished_at


def test_a_task_of_another_backend(tasks: Any) -> None:
    result = finish(tasks.elsewhere.using(backend="default").enqueue())
    assert result.return_value == "default"


def test_a_deferred_result_outlasts_its_message_id(tasks: Any) -> None:
    result = tasks.echo.using(queue_name="idle", run_after=timezone.now() + timedelta(days=9)).enqueue(1)
    Client().request("POST", delayed_path(result) + "/deliver")
    result.refresh()
    with running(sys.executable, "-m", "django", "millrace_worker", "--queue", "idle", "--threads"):
        assert finish(result).return_value == 1
        assert tasks.echo.get_result(result.id).args == [1]


def test_bad_input(tasks: Any) -> None:
    other_job = finish(tasks.echo.enqueue(1)).id + "0"
    deferred = [f"default:0:t{digit * 10}:a" for digit in "029"]
    for id in "", "a", other_job, "default:9:0:a", "default:0:999:a", "other:0:0:a", *deferred:
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(id)
    with pytest.raises(ImproperlyConfigured):
        Backend("default", {"OPTIONS": {"url": ""}})
    with pytest.raises(CommandError):
        call_command("millrace_worker", backend="other")
    with Client() as client:
        job = client.publish("site.default", {"task": "os.getpid"}, headers={"tenant": "a"})
        status = client.wait("site.default", "workers", job, timeout=60)
    assert status.attempts == 2 and "not registered" in str(status.error)


@contextlib.contextmanager
def postgresql(directory: str) -> Iterator[None]:
    found = [*glob.glob("/usr/lib/postgresql/*/bin/postgres"), shutil.which("postgres")][0]
    assert found, "PostgreSQL is not installed"
    programs = Path(found).resolve().parent
    options: dict[str, Any] = {"cwd": directory, "env": {**os.environ, "LC_ALL": "C"}}
    if os.geteuid() == 0:  # which PostgreSQL refuses
        options["user"] = "nobody"
        shutil.chown(directory, "nobody")
    if not Path(directory, "data").exists():
        subprocess.run([programs / "initdb", "data", "-U", "postgres", "--auth=trust", "-N"], check=True, **options)
    with subprocess.Popen([found, "-D", "data", "-F", "-h", "", "-k", directory], **options) as server:
        try:
            until(lambda: subprocess.run([programs / "pg_isready", "-q", "-h", directory]).returncode == 0)
            yield
        finally:
            server.send_signal(signal.SIGINT)


def test_a_restart_of_postgresql_fails_no_job(tasks: Any) -> None:
    for task in tasks.session, tasks.async_session, tasks.session:
        with postgresql(os.environ["PGHOST"]):
            first, second = finish(task.enqueue()), finish(task.enqueue())
        assert first.errors == []
        assert first.return_value == second.return_value  # a sound connection is kept


@pytest.mark.usefixtures("millrace_url")
def test_the_example(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    manage = str(HERE.parents[2] / "examples/django/manage.py")
    visit = """
import time
from django.test import Client
browser = Client(SERVER_NAME="localhost")
url = browser.post("/quotes", {"quantity": 3}).url
while (answer := browser.get(url).json())["status"] in ("READY", "RUNNING"):
    time.sleep(0.05)
assert answer == {"status": "SUCCESSFUL", "cents": 750}, answer
assert browser.get("/quotes/unknown").status_code == 404
"""
    with running(sys.executable, manage, "millrace_worker", "--concurrency", "1"):
        subprocess.run([sys.executable, manage, "shell", "-c", visit], check=True, timeout=60)
