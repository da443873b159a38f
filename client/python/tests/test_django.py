"""The backend for django.tasks, with a worker in another process and a real PostgreSQL."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, assert_type

import django
import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from django.http import HttpRequest, HttpResponse
from django.tasks import TaskResult, default_task_backend, task_backends
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.urls import path
from django.utils import timezone
from servers import Relay, bury, forget_ids, hours_ago, outbox_schema, postgresql
from servers import relay as relay
from test_handles import redrive
from test_processes import until
from test_tasks import HERE, running

from millrace import Batch, Client, Hook, MillraceError, Outgoing, ResultUnavailable, Schedule, TaskFailed, Then
from millrace.django import Backend, task
from millrace.testing import drain_outbox, make_part, working

ROOT = HERE.parents[2]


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
    assert finish(tasks.repeat.enqueue("x", 2**20 - 2)).return_value == "x" * (2**20 - 2)
    result = finish(tasks.repeat.enqueue("x", 2**20))
    assert (result.status, result.errors[0].exception_class) == ("SUCCESSFUL", ResultUnavailable)
    with pytest.raises(ResultUnavailable, match="1048578 bytes"):
        _ = result.return_value
    result = finish(tasks.echo.enqueue("a set"))
    assert (result.status, result.attempts) == ("FAILED", 1)
    assert "not JSON" in result.errors[0].traceback


def test_a_returned_failure_counts_as_raised(tasks: Any) -> None:
    result = finish(tasks.echo.enqueue("a failure"))
    assert (result.status, result.errors[0].exception_class_path.rpartition(".")[2]) == ("FAILED", "Dead")


def test_one_result_follows_a_flow(tasks: Any, tmp_path: Path) -> None:
    file = tmp_path / "file"
    id = tasks.sum_squares.enqueue([1, 2, 3], str(file)).id
    until(lambda: tasks.sum_squares.get_progress(id) == "adding")
    assert tasks.sum_squares.get_result(id).status == "RUNNING"
    file.touch()
    result = tasks.sum_squares.wait_result(id, 60)
    assert (result.id, result.return_value, result.args) == (id, 14, [[1, 2, 3], str(file)])
    assert asyncio.run(tasks.sum_squares.aget_progress(id)) is None


def test_the_flow_of_the_manual(tasks: Any) -> None:
    from django_site.manual import sum_squares

    assert (HERE / "django_site/manual.py").read_text() in (ROOT / "docs/applications/flows.md").read_text()
    assert sum_squares.wait_result(sum_squares.enqueue([1, 2]).id, 60).return_value == 5


def test_a_failed_step_fails_its_flow(tasks: Any) -> None:
    result = finish(tasks.start_with.enqueue("failure"))
    assert (result.status, [error.exception_class for error in result.errors]) == ("FAILED", [ValueError])
    assert "which is not millrace's" in finish(tasks.start_with.enqueue("other backend")).errors[0].traceback


def test_a_filtered_task_fails(tasks: Any) -> None:
    task = tasks.square.using(queue_name="idle")
    with working(default_task_backend, "idle"):  # creates the queue with its settings
        assert task.wait_result(task.enqueue(1).id, 60).status == "SUCCESSFUL"
    Client().ensure_queue("site.idle", "workers", match="region=eu")
    try:
        result = task.wait_result(task.enqueue(2).id, 60)
    finally:
        Client().ensure_queue("site.idle", "workers", match="-")
    assert result.status == "FAILED" and "did not match the filter" in result.errors[0].traceback


def test_one_redrive_repairs_a_batch(tasks: Any) -> None:
    id = tasks.import_rows.enqueue().id
    with working(default_task_backend, "idle"):
        assert tasks.import_rows.wait_result(id, 60).status == "FAILED"
        redrive(Client(), "site.idle")
        assert tasks.import_rows.wait_result(id, 60).return_value == ["at last", "at last"]


def test_a_list_of_steps_fails_with_advice(tasks: Any) -> None:
    result = finish(tasks.list_steps.enqueue())
    assert result.status == "FAILED" and "wrap it in Then" in result.errors[0].traceback


def test_result_of_refuses_the_part_of_another_task(tasks: Any) -> None:
    with pytest.raises(TypeError, match="the part called"):
        tasks.square.result_of(make_part(4, type=tasks.total.module_path))


def test_the_broker_decodes_every_form_of_result_id(tasks: Any) -> None:
    from millrace._early_id import EarlyID

    for run_after in None, timezone.now() + timedelta(hours=1):
        id = tasks.square.using(run_after=run_after, id=secrets.token_hex(16)).enqueue(2).id
        token = id.rpartition(":")[2]
        early = EarlyID("default", token, None), EarlyID("default", token, int(timezone.now().timestamp()))
        statuses = [Client().status("site.default", "workers", str(form)) for form in (token, id, *early)]
        assert len({(status.offset, status.ticket) for status in statuses}) == 1


def test_cancelling_a_flow_in_another_queue(tasks: Any) -> None:
    result = tasks.start_with.enqueue("idle queue")
    until(lambda: Client().status("site.default", "workers", result.id.rpartition(":")[2]).continued)
    assert tasks.start_with.get_result(result.id).status == "RUNNING"
    assert tasks.start_with.cancel(result.id).status == "FAILED"


def test_attempts_of_a_task(tasks: Any) -> None:
    assert signals(finish(tasks.fail_once.enqueue())) == ["started RUNNING", "finished FAILED"]
    with pytest.raises(ValueError, match="max_attempts=3, but its queue 'default' allows only 2"):
        tasks.fail_once.using(max_attempts=3)
    result = finish(tasks.fail_once.using(max_attempts=None, headers={"x-max-attempts": "3"}).enqueue())
    assert signals(result)[1::2] == ["finished READY", "finished FAILED"], "the queue allows two attempts"


def test_a_call_with_fewer_attempts_runs_in_a_stricter_queue(tasks: Any) -> None:
    result = finish(tasks.persistent.using(queue_name="default", max_attempts=1).enqueue())
    assert result.return_value == "done"


def test_types_of_flows(tasks: Any) -> None:
    # mypy reports a needless ignore, so these also show that it checks the calls.
    from django_site.tasks import square, sum_squares, total

    def result_type(id: str) -> int:
        return assert_type(task(continue_with_double).get_result(id).return_value, int)

    assert_type(Then(sum_squares.bind([1], "file")), Then[int])
    Then(square.bind("1"))  # type: ignore[arg-type]
    Batch([square.bind(1)], total.bind(1))  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="missing"):
        total.bind()  # type: ignore[call-arg]


def continue_with_double(number: int) -> int | Then[int]:
    return number and Then(task(double).bind(number))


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


def double(number: int) -> int:
    return 2 * number


def test_options_and_their_types(tasks: Any) -> None:
    result = finish(tasks.describe.using(key=7, headers={"colour": "red"}, ttl="1h").enqueue())
    assert result.return_value == [result.id, "7", "60000", "red"]
    assert finish(tasks.describe.using(job_timeout=None).enqueue()).return_value[1:] == [None, None, None]
    assert "timed out" in finish(tasks.too_slow.enqueue()).errors[0].traceback
    assert finish(tasks.describe.using(queue_name="idle", ttl=0.001).enqueue()).status == "FAILED"
    assert len(Client().request("GET", "/v1/topics/site.default")["partitions"]) == 4

    # mypy reports a needless ignore, so these also show that it checks the calls.
    typed = task(backend="immediate", key=1)(double).using(id=2)
    assert assert_type(typed.enqueue(2).return_value, int) == 4
    with pytest.raises(TypeError, match="unknown option: countdown"):
        typed.using(countdown=1)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="unknown option: run_after"):
        task(run_after=timezone.now())  # type: ignore[call-overload]
    with pytest.raises(TypeError, match="missing"):
        typed.schedule(Schedule("a", every=1))  # type: ignore[call-arg]
    with pytest.raises(ValueError, match="run_after"):
        tasks.describe.using(run_after=timezone.now()).schedule(Schedule("a", every=1))
    with pytest.raises(NotImplementedError, match="'immediate' cannot cancel"):
        typed.cancel("a")


@pytest.mark.parametrize("id", ["order-7", 7, "é/" * 200])
def test_an_own_id_stores_a_call_once(tasks: Any, id: str | int) -> None:
    once = tasks.describe.using(id=id)
    result = finish(once.enqueue())
    assert result.return_value[0] == result.id == once.enqueue().id
    assert len(result.id) < 64 and "/" not in result.id
    with pytest.raises(MillraceError, match="ID_CONFLICT"):
        once.enqueue(1)
    deferred = tasks.describe.using(id=f"later-{id}")
    first, second = (deferred.using(run_after=timezone.now() + timedelta(days=days)).enqueue() for days in (1, 2))
    Client().request("POST", delayed_path(first) + "/deliver")
    assert finish(second).return_value[0] == first.id == second.id


def test_a_result_id_leaves_room_for_a_long_queue_name(tasks: Any) -> None:
    token = tasks.echo.enqueue(1).id.rpartition(":")[2]
    assert len(f"{'q' * 24}:99:t{10**12 - 1}:{token}") < 64


def test_cancelling(tasks: Any, tmp_path: Path) -> None:
    started = tasks.await_file.enqueue(str(tmp_path / "never"))
    until(lambda: tasks.await_file.get_result(started.id).status == "RUNNING")
    ready = tasks.echo.enqueue(1)
    deferred = tasks.echo.using(run_after=timezone.now() + timedelta(days=1)).enqueue(2)
    with pytest.raises(TaskResultMismatch):
        tasks.describe.cancel(ready.id)
    with pytest.raises(TaskResultDoesNotExist):
        tasks.echo.get_backend().cancel(ready.id + "0")
    with pytest.raises(TimeoutError):
        tasks.echo.wait_result(ready.id, 0)
    cancelled = [tasks.echo.cancel(ready.id), asyncio.run(tasks.echo.acancel(deferred.id))]
    cancelled.append(asyncio.run(tasks.echo.get_backend().acancel(started.id)))
    (tmp_path / "never").touch()
    for result in cancelled:
        assert (result.status, [error.exception_class for error in result.errors]) == ("FAILED", [TaskFailed])
    done = asyncio.run(tasks.echo.await_result(tasks.echo.enqueue(3).id, 60))
    assert tasks.echo.cancel(done.id).return_value == 3
    assert tasks.echo.wait_result(ready.id, 60).attempts == 0


@pytest.mark.parametrize("blocks", [False, True], ids=["awaiting", "in sync_to_async"])
def test_an_async_task_cleans_up_after_its_timeout(tasks: Any, tmp_path: Path, blocks: bool) -> None:
    # The queue retries without limit, so an attempt that a slow machine ends too early is only repeated.
    result = tasks.hang.using(job_timeout=0.5).enqueue(str(tmp_path), blocks)
    with running(sys.executable, "-m", "django", "millrace_worker", "--queue", "endless=1"):
        try:
            until((tmp_path / "cleaned").exists)
            until(lambda: "finished READY" in signals(result))
        finally:
            tasks.hang.cancel(result.id)


def test_an_async_task_on_a_thread_cleans_up_after_it_is_cancelled(tasks: Any, tmp_path: Path) -> None:
    result = tasks.hang.enqueue(str(tmp_path), False)
    with running(sys.executable, "-m", "django", "millrace_worker", "--queue", "endless=4", "--threads"):
        try:
            until((tmp_path / "started").exists)
            tasks.hang.cancel(result.id)
            until((tmp_path / "cleaned").exists)
            until(lambda: "finished READY" in signals(result))
        finally:
            (tmp_path / "test over").touch()  # a task that still ran would keep the worker from exiting


@pytest.mark.parametrize("id", [None, "on-commit"])
def test_on_commit(tasks: Any, id: str | None) -> None:
    call = tasks.describe.using(on_commit="local", id=id)
    with transaction.atomic("local"):
        with contextlib.suppress(KeyError), transaction.atomic("local"):
            rolled_back = call.using(id=id and "rolled-back").enqueue()
            raise KeyError
        result = call.enqueue()
        early_id = result.id
        later = call.using(id=id and "deferred", run_after=timezone.now() + timedelta(days=1)).enqueue()
        with pytest.raises(TaskResultDoesNotExist):
            result.refresh()
        with pytest.raises(ValueError, match="job_timeout"):
            call.using(job_timeout=-1).enqueue()
        with pytest.raises(ValueError, match="float"):
            call.enqueue(float("nan"))
        assert result.enqueued_at is None
        assert finish(call.using(on_commit=False, id=None).enqueue()).status == "SUCCESSFUL"
    assert result.enqueued_at and len(early_id) < 64
    assert call.wait_result(early_id, 60).return_value[0] == call.get_result(early_id).id == result.id == early_id
    assert signals(result) == ["started RUNNING", "finished SUCCESSFUL"]
    assert call.get_result(later.id).status == "READY"
    assert call.cancel(later.id).status == "FAILED"
    with pytest.raises(TaskResultDoesNotExist):
        call.get_result(rolled_back.id)
    assert finish(call.using(id=None).enqueue()).status == "SUCCESSFUL"  # without a transaction


def test_on_commit_refuses_a_manual_transaction(tasks: Any) -> None:
    transaction.set_autocommit(False, "local")
    try:
        with pytest.raises(transaction.TransactionManagementError):
            tasks.echo.using(on_commit="local").enqueue(1)
    finally:
        transaction.set_autocommit(True, "local")


@pytest.mark.parametrize("id", [None, "forgotten"])
def test_an_id_from_before_the_commit_outlasts_id_window(tasks: Any, id: str | None) -> None:
    call = tasks.describe.using(on_commit="local", queue_name="idle", id=id)
    with transaction.atomic("local"):
        result = call.enqueue(1)
    with working(default_task_backend, "idle"):
        finish(result)
        finish(call.enqueue(2))
    assert call.get_result(result.id).args == [1]


@pytest.mark.parametrize("id", [None, "due-soon"])
def test_a_deferred_result_follows_a_redrive(tasks: Any, id: str | None) -> None:
    call = tasks.needs_a_redrive.using(queue_name="idle", run_after=timezone.now() + timedelta(seconds=0.5))
    with transaction.atomic("local"):
        saved = call.using(on_commit="local", id=id).enqueue().id
    with working(default_task_backend, "idle"):
        assert call.wait_result(saved, 60).status == "FAILED"
        redrive(Client(), "site.idle")
        result = call.wait_result(saved, 60)
    assert (result.id, result.return_value, len(result.errors)) == (saved, "at last", 1)


def test_a_replaced_result_is_that_of_the_same_task(tasks: Any) -> None:
    first, other, _ = (
        task.using(queue_name="idle", key="k").enqueue(n)
        for n, task in enumerate((tasks.echo, tasks.describe, tasks.echo))
    )
    settings_path = "/v1/topics/site.idle/queues/workers"
    Client().request("PATCH", settings_path, {"settings": {"latest": True}})
    with working(default_task_backend, "idle"):
        assert (finish(first).args, first.return_value, first.attempts) == ([0], 2, 1)
        assert finish(other).return_value[0] == other.id
    Client().request("PATCH", settings_path, {"settings": {"latest": False}})


def test_moved_and_renamed_tasks(tasks: Any) -> None:
    """The messages and result IDs are those of version 0.5.0."""
    for name, now in ("moved", tasks.moved), ("former", tasks.describe):
        message = {"task": f"django_site.tasks.{name}", "priority": 0, "args": [], "kwargs": {}}
        token = name.encode().hex().zfill(20)
        at = Client().publish("site.default", message, id=token, headers={"tenant": "a"})
        assert now.wait_result(f"default:{at.partition}:{at.offset}:{token}", 60).status == "SUCCESSFUL"
    with pytest.raises(InvalidTask, match=r"both django_site\.tasks\.echo and test_django\.double"):
        task(aliases=["django_site.tasks.echo"])(double)
    with pytest.raises(TypeError, match="list of names"):
        task(aliases="a.b")(double)


def test_the_worker_sets_a_declared_schedule(tasks: Any) -> None:
    finish(tasks.echo.enqueue(1))  # so the worker has started
    client = Client()
    nightly = client.request("GET", "/v1/topics/site.default/cron/declared.nightly")
    assert (nightly["cron"], nightly["zone"], nightly["key"]) == ("0 3 1 1 *", "Asia/Tokyo", "night")
    headers = {header["name"]: header["value"] for header in nightly["headers"]}
    at = client.publish("site.default", nightly["value"], headers={**headers, "tenant": "a"})  # as an occurrence
    result = tasks.describe.wait_result(f"default:{at.partition}:{at.offset}:", 60)
    assert (result.kwargs, result.return_value[2]) == ({"number": 3}, "60000")


@contextlib.contextmanager
def silent_broker(**options: object) -> Iterator[None]:
    """Configures a broker that accepts connections, but never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        options = {"URL": f"http://127.0.0.1:{server.getsockname()[1]}", **options}
        with override_settings(TASKS={"default": {"BACKEND": "millrace.django.Backend", "OPTIONS": options}}):
            yield


def test_the_fixture_replaces_the_configured_broker(tasks: Any) -> None:
    with silent_broker(PREFIX="redirected"), working(default_task_backend):
        assert finish(tasks.echo.enqueue(1)).return_value == 1


def test_an_older_revision_keeps_the_settings(tasks: Any) -> None:
    for revision in 1, 2, 1:
        queues = {"default": {"max_attempts": revision}}
        with silent_broker(PREFIX="revised", QUEUE_SETTINGS=queues, REVISION=revision), working(default_task_backend):
            assert finish(tasks.echo.enqueue(1)).return_value == 1
    with Client() as client:
        in_force = client.request("GET", "/v1/topics/revised.default/queues/workers")["settings"]
    assert (in_force["revision"], in_force["max_attempts"]) == ("2", "2")
    for invalid in 0, "2":
        with pytest.raises(ImproperlyConfigured, match="REVISION"):
            Backend("default", {"OPTIONS": {"REVISION": invalid}})


def test_complete_settings_restore_the_defaults(tasks: Any) -> None:
    for queues in {"default": {"max_attempts": 2, "rate": "50/s"}}, {}:
        with silent_broker(PREFIX="complete", QUEUE_SETTINGS=queues, COMPLETE=True), working(default_task_backend):
            assert finish(tasks.echo.enqueue(1)).return_value == 1
    with Client() as client:
        in_force = client.request("GET", "/v1/topics/complete.default/queues/workers")["settings"]
    assert (in_force["max_attempts"], in_force["strict_lanes"], in_force.get("rate")) == ("20", "yes", None)
    with pytest.raises(ImproperlyConfigured, match="COMPLETE"):
        Backend("default", {"OPTIONS": {"COMPLETE": "false"}})


def report_timeout(request: HttpRequest) -> HttpResponse:
    return HttpResponse(str(Backend("default", {})._timeout))


urlpatterns = [path("", report_timeout)]


def test_the_default_timeout_is_shorter_during_a_web_request(tasks: Any) -> None:
    with override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[]):
        assert django.test.Client().get("/").content == b"10"
        assert asyncio.run(django.test.AsyncClient().get("/")).content == b"10"
    assert Backend("default", {})._timeout == 30


def test_the_timeout(tasks: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("MILLRACE_TEST_URL")
    # The first check of the connection ends the attempt, unless a slow machine has not even begun it.
    # Without the option, the error would say 12 s.
    first_pause = r"^[^;]*(timed out after 0\.2s|not sent)"
    with silent_broker(TIMEOUT="100ms"):
        with pytest.raises(MillraceError, match=first_pause):
            tasks.echo.enqueue(1)
        for method in tasks.echo.get_result, tasks.echo.get_backend().cancel:
            with pytest.raises(MillraceError, match=first_pause):
                method("default:0:0:a")
    for timeout in 0, "soon", None, float("inf"):
        with pytest.raises(ImproperlyConfigured, match="TIMEOUT"):
            Backend("default", {"OPTIONS": {"TIMEOUT": timeout}})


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


def test_a_restart_of_postgresql_fails_no_job(tasks: Any) -> None:
    for query in tasks.session, tasks.async_session, tasks.session:
        with postgresql(os.environ["PGHOST"]):
            first, second = finish(query.enqueue()), finish(query.enqueue())
        assert first.errors == []
        assert first.return_value == second.return_value  # a sound connection is kept


@pytest.fixture
def outbox(tasks: Any) -> Iterator[Any]:
    """The task `describe` on a backend with OUTBOX."""
    with postgresql(os.environ["PGHOST"]):
        call_command("migrate", verbosity=0)
        yield tasks.describe.using(backend="outbox")
        connection.cursor().execute("TRUNCATE millrace_outbox")
        connection.close()
    with contextlib.suppress(MillraceError):  # not every test creates it
        Client().request("DELETE", "/v1/topics/outboxed.default")


@pytest.mark.parametrize("id", [None, "own"])
def test_outbox(outbox: Any, relay: Relay, id: str | None) -> None:
    with transaction.atomic():
        with contextlib.suppress(KeyError), transaction.atomic():
            rolled_back = outbox.using(id=id and "rolled-back").enqueue()
            raise KeyError
        result = outbox.using(id=id, key="k", headers={"colour": "red"}, job_timeout=60, priority=10).enqueue(1)
        later = outbox.using(id=id and "later", run_after=timezone.now() + timedelta(days=1)).enqueue()
    waiting = outbox.get_result(result.id)
    assert (waiting.id, waiting.status, waiting.args, waiting.task.priority) == (result.id, "READY", [1], 10)
    with pytest.raises(MillraceError, match="still in the outbox"):
        outbox.cancel(result.id)
    with pytest.raises(TimeoutError):
        outbox.wait_result(result.id, 0.1)

    with working(task_backends["outbox"]), relay():
        assert outbox.wait_result(result.id, 60).return_value == [result.id, "k", "60000", "red"]
        assert signals(result) == ["started RUNNING", "finished SUCCESSFUL"]
        assert outbox.wait_result(outbox.enqueue().id, 60).status == "SUCCESSFUL"  # without a transaction
    assert outbox.get_result(later.id).status == "READY"
    assert outbox.cancel(later.id).status == "FAILED"
    with pytest.raises(TaskResultDoesNotExist):
        outbox.get_result(rolled_back.id)


def test_outbox_in_async_code(outbox: Any, relay: Relay) -> None:
    async def call() -> Any:
        try:
            return await outbox.await_result((await outbox.aenqueue()).id, 60)
        finally:
            await sync_to_async(connections.close_all)()

    with working(task_backends["outbox"]), relay():
        assert asyncio.run(call()).status == "SUCCESSFUL"


@pytest.mark.parametrize("id", [None, "own"])
def test_a_result_is_found_after_a_long_wait_in_the_outbox(tasks: Any, outbox: Any, id: str | None) -> None:
    with hours_ago(30):
        result = outbox.using(id=id).enqueue(7)
    with working(task_backends["outbox"]):
        bury(lambda text: tasks.repeat.using(backend="outbox", on_commit=False).enqueue(text, 0))
        assert drain_outbox(connection, Client()) == 1
        outbox.wait_result(result.id, 60)
    forget_ids("outboxed.default", result.id.split(":")[1])
    found = outbox.get_result(result.id)
    assert (found.status, found.args) == ("SUCCESSFUL", [7])


def test_a_call_that_the_relay_sets_aside_has_failed(outbox: Any, relay: Relay) -> None:
    with working(task_backends["outbox"]), relay():
        outbox.wait_result(outbox.using(id="taken").enqueue(1).id, 60)
        conflicting = outbox.using(id="taken").enqueue(2)
        result = outbox.wait_result(conflicting.id, 60)
    assert (result.status, result.args) == ("FAILED", [2])
    assert "ID_CONFLICT" in result.errors[0].traceback


@pytest.mark.parametrize("in_outbox", [True, False])
def test_a_result_id_ignores_another_call_with_its_id(tasks: Any, outbox: Any, in_outbox: bool) -> None:
    call = outbox.using(id="x" * 32, on_commit=None if in_outbox else "local")
    database = "default" if in_outbox else "local"
    call.using(on_commit=False).enqueue(1)
    with transaction.atomic(database):
        repeat = call.enqueue(1)
    drain_outbox(connection, Client())
    with contextlib.suppress(KeyError), transaction.atomic(database):
        rolled_back = call.enqueue(2)
        raise KeyError
    with pytest.raises(TaskResultDoesNotExist):
        call.get_result(rolled_back.id)
    with working(task_backends["outbox"]):
        assert call.wait_result(repeat.id, 60).status == "SUCCESSFUL"
    assert len(Client().read("outboxed.default").messages) == 1
    assert len(repeat.id.replace("default", "q" * 12)) < 64
    assert call.get_result(repeat.id.rpartition(".")[0]).args == [1]  # IDs saved from release 0.8.0 lack a digest


class Stamp(Hook):
    def publish(self, topic: str, messages: Sequence[Outgoing]) -> contextlib.AbstractContextManager[object]:
        for message in messages:
            message.value = {**json.loads(str(message.value)), "stamp": 1}
        return contextlib.nullcontext()


def test_a_result_is_found_if_a_hook_changes_the_value(tasks: Any) -> None:
    options = {"PREFIX": "stamped", "HOOK": "test_django.Stamp", "ON_COMMIT": "local"}
    with override_settings(TASKS={"default": {"BACKEND": "millrace.django.Backend", "OPTIONS": options}}):
        with transaction.atomic("local"):
            result = tasks.describe.using(id="own").enqueue(1)
        assert tasks.describe.get_result(result.id).args == [1]
        tasks.describe.using(id="direct").enqueue(2)
        with transaction.atomic("local"):
            repeat = tasks.describe.using(id="direct").enqueue(2)
        assert tasks.describe.get_result(repeat.id).args == [2]
    assert Client().status("stamped.default", "workers", result.id).offset == 0
    assert Client().status("stamped.default", "workers", repeat.id).offset == 1


@pytest.mark.parametrize("database", ["default", "local"])
def test_only_the_outbox_needs_the_migration(tasks: Any, outbox: Any, database: str) -> None:
    call_command("migrate", "millrace_django", "zero", database=database, verbosity=0)
    connection.cursor().execute("DROP TABLE millrace_outbox")
    try:
        with transaction.atomic(database):
            results = [tasks.describe.using(on_commit=wait).enqueue() for wait in (False, database)]
        assert [finish(result).status for result in results] == ["SUCCESSFUL"] * 2
        with running(sys.executable, "-m", "django", "millrace_worker", "--queue", "endless=1"):
            assert finish(tasks.session.using(queue_name="endless").enqueue()).status == "SUCCESSFUL"
    finally:
        call_command("migrate", "millrace_django", "zero", verbosity=0)
        call_command("migrate", verbosity=0)


def test_the_migration_has_the_relays_schema_and_an_index_of_ids(outbox: Any) -> None:
    from millrace.django._commit import FIND_ROWS

    assert outbox_schema() == importlib.import_module("millrace.django.migrations.0001_outbox").SCHEMA
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO millrace_outbox (topic, message) SELECT 't', n FROM generate_series(1, 5000) n")
        cursor.execute("ANALYZE millrace_outbox")
        cursor.execute("EXPLAIN " + FIND_ROWS.replace("$1", "'id'").replace("$2", "'t'"))
        assert "millrace_outbox_id" in str(cursor.fetchall())


@pytest.mark.parametrize(("database", "error"), [("local", "needs PostgreSQL"), ("missing", "alias in DATABASES")])
def test_an_outbox_needs_postgresql(tasks: Any, database: str, error: str) -> None:
    call_command("migrate", database="local", verbosity=0)
    backends = {"default": {"BACKEND": "millrace.django.Backend", "OPTIONS": {"OUTBOX": database}}}
    with override_settings(TASKS=backends), pytest.raises(ImproperlyConfigured, match=error):
        tasks.echo.enqueue(1)


@pytest.mark.usefixtures("millrace_url")
def test_the_example(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    example = shutil.copytree(
        ROOT / "examples/django", tmp_path / "example", ignore=shutil.ignore_patterns("*.sqlite3")
    )
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=example, check=True, timeout=120)
    manage = str(example / "manage.py")
    visit = """
import time
from django.test import Client
browser = Client(SERVER_NAME="localhost")
url = browser.post("/orders", {"email": "ada@example.com", "cents": 750}).url
while (answer := browser.get(url).json())["invoice"] in ("READY", "RUNNING"):
    time.sleep(0.05)
assert answer == {"paid": False, "invoice": "INV-00001"}, answer
assert browser.post(url + "/pay", follow=True).json()["paid"]
assert browser.post("/orders", {"cents": "many"}).status_code == 400
"""
    subprocess.run([sys.executable, manage, "migrate", "--run-syncdb"], check=True, timeout=60)
    with running(sys.executable, manage, "millrace_worker", "--concurrency", "1"):
        subprocess.run([sys.executable, manage, "shell", "-c", visit], check=True, timeout=60)
    cleanup = Client().request("GET", "/v1/topics/shop.default/cron/declared.nightly-cleanup")
    assert (cleanup["cron"], cleanup["zone"], cleanup["lane"]) == ("30 3 * * *", "Europe/Berlin", "background")


@pytest.mark.usefixtures("millrace_url")
def test_djangos_own_tests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    directory = Path(os.environ.get("TEST_DJANGO_SUITE", ROOT / "bin/tools/.django/task-tests"))
    if not directory.exists() and not os.environ.get("TEST_REQUIRE_TOOLS"):
        pytest.skip("needs .ci/tools sdk")
    subprocess.run([sys.executable, HERE / "django_suite.py", directory], check=True, timeout=300)
