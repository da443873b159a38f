"""Tasks, their command and the pytest fixtures. It is also the worker's module."""

import argparse
import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, assert_type
from uuid import uuid4

import pytest
from test_processes import until

import millrace
from millrace import Client, ResultUnavailable, TaskFailed, Tasks
from millrace._command import add_arguments
from millrace._http import time_limit
from millrace.testing import working

WORKER = Path(sys.executable).with_name("millrace-worker")
HERE = Path(__file__).parent
pytestmark = pytest.mark.usefixtures("millrace_client")
app = Tasks(queues={"once": {"max_attempts": 1}})


@app.task
def add(a: int, b: int = 0) -> int:
    return a + b


@app.task(name="echo")
async def echo(value: object) -> object:
    return value


@app.task
def repeat(text: str, times: int) -> str:
    return text * times


@app.task(queue="once")
async def parent() -> int:
    return os.getppid()


@app.task(queue="once")
def hang(file: str) -> None:
    Path(file).write_text("started")
    millrace.current_job().cancelled.wait()
    Path(file).write_text("told")


@contextmanager
def running(*command: str | Path) -> Iterator[int]:
    with subprocess.Popen(command, cwd=HERE) as worker:
        try:
            yield worker.pid
        finally:
            worker.terminate()
    assert worker.returncode == 0


@app.task
def refuse() -> object:
    return millrace.Dead("returned")


def test_the_attempts_of_a_task_hold_or_are_refused() -> None:
    own = Tasks(prefix="attempts")

    @own.task(max_attempts=22)
    def fail() -> None:
        raise millrace.RetryIn(0)

    with working(own):
        handle = fail.enqueue()
        with pytest.raises(TaskFailed):
            handle.result(60)
    assert handle.status().attempts == 22
    with pytest.raises(ValueError, match="max_attempts=2, but its queue 'once' allows only 1"):
        add.using(queue="once", max_attempts=2)


def test_a_returned_failure_fails_the_task() -> None:
    with working(app), pytest.raises(TaskFailed, match="rejected: returned"):
        refuse.enqueue().result(60)


def test_concurrent_calls_with_one_key_keep_their_order() -> None:
    async def enqueue() -> list[int | None]:
        handles = await asyncio.gather(*(add.using(key="k").aenqueue(number) for number in range(100)))
        return [handle.published.offset for handle in handles]

    assert asyncio.run(enqueue()) == list(range(100))


def test_results() -> None:
    early = add.enqueue(1, b=2)
    assert early.status().state == "ready"
    with pytest.raises(TimeoutError):
        early.result(0)

    async def round_trip() -> int:
        return await (await add.aenqueue(4)).aresult(60)

    with working(app):
        assert assert_type(early.result(60), int) == app.handle(early.id).result(60) == add(1, 2)
        assert app.handle(add.using(delay=0.05).enqueue(7).id).result(60) == 7
        assert add.using(queue="once").enqueue(5).status().state == "ready"
        assert asyncio.run(round_trip()) == 4
        for value in None, "", "null", "12", {"é": [1.5]}:
            assert echo.enqueue(value).result(60) == value
        with pytest.raises(ResultUnavailable, match="1048578 bytes"):
            repeat.enqueue("x", 2**20).result(60)


def test_filtered_task_fails(millrace_client: Client) -> None:
    millrace_client.ensure_queue("tasks.default", "workers", match="region=eu")
    with working(app):
        assert add.using(headers={"region": "eu"}).enqueue(1).result(60) == 1
        with pytest.raises(TaskFailed, match="did not match the filter"):
            add.enqueue(2).result(60)


def test_bad_calls_store_nothing(millrace_client: Client) -> None:
    # mypy reports a needless ignore, so these also show that it checks the calls.
    with pytest.raises(TypeError, match="missing"):
        add.enqueue()  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="UUID"):
        add.using(delay=1).enqueue(uuid4())  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="countdown"):
        add.using(countdown=1)  # type: ignore[call-arg]
    with pytest.raises(ValueError, match="unknown queue 'typo'; use one of default, once"):
        add.using(queue="typo").enqueue(1)
    with pytest.raises(TypeError, match="takes a Client"):
        Tasks(millrace.AsyncClient())  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="already registered"):
        app.task(name="echo")(until)
    with pytest.raises(ValueError):
        app.handle("default:1")
    assert "tasks.default" not in str(millrace_client.request("GET", "/v1/topics"))


def test_annotations_are_not_evaluated() -> None:
    exec("@task(name='f')\ndef f(a: NotImported): ...\nf.enqueue(1)", {"task": Tasks().task})


def test_only_registered_tasks_run(millrace_client: Client) -> None:
    values = [{"task": "os.getpid"}, b"\x80\x04K\x01.", [], {"task": "echo", "args": "a"}, {"task": 1}]
    unknown, *malformed = millrace_client.publish_many("tasks.default", values)
    deployed = Tasks(queues={"default": {"backoff_min": 0.1}})
    with working(deployed):
        for job in malformed:
            status = millrace_client.wait("tasks.default", "workers", job, timeout=60)
            assert (status.state, status.attempts) == ("dead", 1)
        assert "not registered" in str(millrace_client.status("tasks.default", "workers", unknown).error)
        deployed.task(name="os.getpid")(lambda: "new")
        assert millrace_client.wait("tasks.default", "workers", unknown, timeout=60).result == '"new"'


def test_a_renamed_task_runs_under_its_aliases() -> None:
    before, after = Tasks(), Tasks()
    pending = before.task(name="old")(abs).enqueue(-1)
    after.task(name="new", aliases=["old"])(abs)
    with working(after):
        assert pending.result(60) == 1
    with pytest.raises(ValueError, match="'old' is already registered"):
        after.task(aliases=["old"])(until)
    with pytest.raises(TypeError, match="list of names"):
        after.task(aliases="older")(until)


def test_a_worker_fails_if_its_topic_settings_are_refused(millrace_client: Client) -> None:
    queues: dict[str, Any] = {"default": {"latest": True, "quiet": "1m"}}
    Tasks(queues=queues)._queues.prepare("default")
    for topic in {"ttl": "1s"}, {"ttl": "1s", "partitions": "2"}:
        with pytest.raises(millrace.MillraceError, match="would expire first"):
            Tasks(queues=queues, topics={"default": topic})._queues.prepare("default")


def test_topic_settings(millrace_client: Client, caplog: pytest.LogCaptureFixture) -> None:
    def deploy(**settings: int | str) -> Tasks:
        return Tasks(topics={"default": settings})

    def topic() -> tuple[str, str]:
        settings = millrace_client.request("GET", "/v1/topics/tasks.default")["settings"]
        return settings["partitions"], settings["retention"]

    deploy(partitions=3).task(abs).enqueue(1)
    deploy(partitions=3, retention="1d").task(abs).enqueue(1)
    assert topic() == ("3", "7d")
    deploy(partitions=3, retention="1d")._queues.prepare("default")
    deploy(partitions=4, retention="1d")._queues.prepare("default")
    assert topic() == ("4", "1d")
    deploy(partitions=3, retention="2d")._queues.prepare("default")
    assert topic() == ("4", "2d") and "keeps its 4 partitions" in caplog.text
    with pytest.raises(millrace.MillraceError, match="partitons"):
        deploy(partitons=3).task(abs).enqueue(1)


def test_the_fixture_replaces_the_configured_broker(millrace_client: Client) -> None:
    with socket.create_server(("127.0.0.1", 0)) as production:
        configured = Tasks(Client(f"http://127.0.0.1:{production.getsockname()[1]}", timeout=1))
        configured.task(abs).enqueue(1)
    assert len(millrace_client.read("tasks.default").messages) == 1


def test_a_time_limit_ends_the_wait_behind_another_thread() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as thread:
        client = Client(f"http://127.0.0.1:{server.getsockname()[1]}")
        earlier = thread.submit(client.publish, "topic", "without a limit")
        with (
            server.accept()[0],
            time_limit(0.01),
            pytest.raises(millrace.UnknownOutcomeError, match="publish timed out"),
        ):
            client.publish("topic", "with a limit")
        assert isinstance(earlier.exception(), millrace.UnknownOutcomeError)


def test_a_script_enqueues_under_its_module_name(millrace_client: Client, tmp_path: Path) -> None:
    script = tmp_path / "mail.py"
    script.write_text("import millrace\n@millrace.Tasks().task\ndef send(to): ...\nsend.enqueue('a')")
    subprocess.run([sys.executable, script], check=True)
    assert millrace_client.read("tasks.default").messages[0].json() == {
        "task": "mail.send",
        "args": ["a"],
        "kwargs": {},
    }


def test_the_command_serves_several_queues(millrace_client: Client, tmp_path: Path) -> None:
    def settings(queue: str) -> Any:
        return millrace_client.request("GET", f"/v1/topics/tasks.{queue}/queues/workers")["settings"]

    file = tmp_path / "file"
    hung = hang.enqueue(str(file))
    millrace_client.ensure_queue("tasks.once", "workers", visibility=3, max_attempts=9, backoff_max="2h")
    with running(WORKER, "test_tasks", "--concurrency", "1", "--max-memory", "1GiB") as pid:
        until(file.exists)
        assert add.enqueue(1).result(60) == 1
        assert hung.cancel().state == "cancelled"
        with pytest.raises(TaskFailed, match="cancelled"):
            hung.result(60)
        assert assert_type(parent.enqueue().result(60), int) == pid
        assert file.read_text() == "told"
    assert settings("default").items() >= {"retain": "yes", "max_attempts": "20", "backoff_max": "1h"}.items()
    assert settings("once").items() >= {"retain": "yes", "max_attempts": "1", "backoff_max": "2h"}.items()


def test_one_limit_of_the_backoff_is_not_refused_for_the_default_of_the_other(millrace_client: Client) -> None:
    def backoff(queue: str, **settings: str) -> tuple[str, str]:
        Tasks(queues={queue: settings})._queues.prepare(queue)
        applied = millrace_client.request("GET", f"/v1/topics/tasks.{queue}/queues/workers")["settings"]
        return applied["backoff_min"], applied["backoff_max"]

    millrace_client.ensure_queue("tasks.existing", "workers", backoff_max="6h")
    assert backoff("existing", backoff_min="2h") == ("2h", "6h")
    assert backoff("slow", backoff_min="2h") == ("2h", "2h")
    assert backoff("fast", backoff_max="1s") == ("1s", "1s")
    with pytest.raises(millrace.MillraceError, match="must not be longer"):
        backoff("existing", backoff_min="7h")
    with pytest.raises(millrace.MillraceError, match="must not be longer"):
        backoff("both", backoff_min="2h", backoff_max="1h")
    with pytest.raises(millrace.MillraceError, match="soon"):
        backoff("invalid", backoff_min="soon")


def test_the_command_limits_no_task_by_default() -> None:
    parser = argparse.ArgumentParser()
    add_arguments(parser)
    assert parser.parse_args([]).timeout is None


def test_the_command_with_threads(tmp_path: Path) -> None:
    other = add.enqueue(1)
    with running(sys.executable, "-m", "millrace", "test_tasks:app", "--threads", "--queue=once=2", "--timeout=0.1"):
        assert parent.using(job_timeout=60).enqueue().result(60) == os.getpid()
        with pytest.raises(TaskFailed, match="timed out"):
            hang.enqueue(str(tmp_path / "file")).result(60)
    assert other.status().state == "ready"


@pytest.mark.parametrize(
    ("args", "error"),
    [
        ("json", "0 Tasks objects"),
        ("test_tasks --queue a=0", "invalid queue"),
        ("test_tasks --queue a,b", "BAD_NAME"),
        ("test_tasks --timeout -1", "invalid duration"),
        ("test_tasks --max-memory 500", "500MiB"),
        ("test_tasks --threads --max-jobs 1", "cannot be used with --threads"),
    ],
)
def test_bad_command_lines(args: str, error: str) -> None:
    worker = subprocess.run([WORKER, *args.split()], cwd=HERE, capture_output=True, text=True, timeout=60)
    assert worker.returncode and error in worker.stderr and "Traceback" not in worker.stderr


@pytest.mark.parametrize("reads_later", [False, True])
def test_a_blocked_log_stops_neither_work_nor_the_exit(reads_later: bool) -> None:
    program = """
import logging
from millrace import _command, _log
_command.configure_logging()
for _ in range(3000):
    logging.info("x" * 1000)
print("logged", flush=True)
_log.FLUSH_WAIT = float(input())
"""
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", program], stdin=pipe, stdout=pipe, stderr=pipe, text=True) as worker:
        assert worker.stdout is not None
        assert worker.stdout.readline() == "logged\n"
        if reads_later:
            _, text = worker.communicate("60\n")
            dropped = sum(int(line.split()[-1]) for line in text.splitlines() if "dropped" in line)
            assert 0 < dropped == 3000 - text.count("x\n")
        else:
            print(0.1, file=worker.stdin, flush=True)
        assert worker.wait(60) == 0
