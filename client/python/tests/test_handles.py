"""A saved ID leads to the final outcome of its call, and never to that of another function."""

import asyncio
import uuid
from typing import Any

import pytest

import millrace
from millrace import Client, TaskFailed, Tasks
from millrace.testing import working

pytestmark = pytest.mark.usefixtures("millrace_client")
app = Tasks(queues={"default": {"latest": True, "ordered": True}})
TOPIC = "tasks.default"


@app.task(name="reindex")
def reindex(version: int) -> int:
    return version


@app.task(name="mail")
def mail() -> str:
    return "mailed"


@app.task(name="redriven_twice")
def redriven_twice() -> str:
    if millrace.current_job().headers.get("x-redriven") != "2":
        raise millrace.Dead("not yet")
    return "at last"


def redrive(client: Client, topic: str) -> None:
    """A job is dead a moment before its letter is stored."""
    while client.request("GET", f"/v1/topics/{topic}/queues/workers")["counts"]["retrying"]:
        pass
    client.request("POST", f"/v1/topics/{topic}/dead-letters/redrive", {"all": True})


def test_latest_replaces_only_calls_of_the_same_function() -> None:
    first = reindex.using(key=7).enqueue(1)
    other = mail.using(key=7).enqueue()
    reindex.using(key=7).enqueue(2)
    with working(app):
        assert other.result(60) == "mailed"
        assert first.result(60) == asyncio.run(first.aresult(60)) == 2
    assert app.handle(first.id).status().result == "2"


def test_calls_of_an_earlier_release_get_no_result_of_another_function(millrace_client: Client) -> None:
    def enqueue(key: int, task: str, *args: int) -> millrace.TaskHandle[object]:
        at = millrace_client.publish(TOPIC, {"task": task, "args": args}, key=key)
        return app.handle(f"default:{at.topic_id}:{at.partition}:{at.offset}")

    lost, other = enqueue(7, "reindex", 1), enqueue(7, "mail")
    replaced, _ = enqueue(8, "reindex", 2), enqueue(8, "reindex", 3)
    with working(app):
        assert (other.result(60), replaced.result(60)) == ("mailed", 3)
    with pytest.raises(TaskFailed, match="superseded by 1"):
        lost.result(60)
    assert lost.status().state == "expired"


def test_handle_follows_its_delay_and_its_redrives(millrace_client: Client) -> None:
    saved = redriven_twice.using(delay=0.01).enqueue().id
    with working(app):
        for _ in range(2):
            with pytest.raises(TaskFailed, match="not yet"):
                app.handle(saved).result(60)
            redrive(millrace_client, TOPIC)
        assert app.handle(saved).result(60) == "at last"
    assert app.handle(saved).status().state == "acked"


def test_generated_id_has_the_mark_of_one_job(millrace_client: Client) -> None:
    mail.enqueue()
    message = millrace_client.request("GET", f"/v1/topics/{TOPIC}/messages?partition=0&from=0&limit=1")
    id = uuid.UUID(next(header["value"] for header in message["headers"] if header["name"] == "x-message-id"))
    assert (id.version, str(id).split("-")[2]) == (8, "86d7")


@pytest.mark.parametrize("kind", ["enqueued", "saved", "saved with a delay", "replaced by another function"])
def test_result_outlasts_the_message_of_a_replaced_call(
    millrace_client: Client, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr("millrace._tasks.NAME_TIMEOUT", 600)  # the name is read however slow the machine is
    segment = 64 << 10
    millrace_client.request("POST", "/v1/topics", {"name": TOPIC, "settings": {"segment_bytes": segment}})
    task = reindex.using(key=7, delay=0.001) if kind == "saved with a delay" else reindex.using(key=7)
    first = task.enqueue(1)
    while first.status().offset is None:
        pass
    for _ in range(3):
        mail.using(key=8, headers={"padding": "x" * (segment // 2)}).enqueue()
    last: millrace.TaskHandle[object]
    if kind == "replaced by another function":
        last = mail.using(key=7, headers={"x-job-type": "reindex"}).enqueue()
    else:
        last = reindex.using(key=7).enqueue(2)
    wait = Client.wait

    def wait_and_trim(*args: Any, **options: Any) -> millrace.Status:
        status = wait(*args, **options)
        millrace_client.request("POST", f"/v1/topics/{TOPIC}/trim", {"before": last.published.offset})
        with pytest.raises(millrace.MillraceError, match="UNKNOWN_JOB"):
            first.status()
        return status

    monkeypatch.setattr(Client, "wait", wait_and_trim)
    handle = app.handle(first.id) if kind.startswith("saved") else first
    with working(app):
        if kind == "replaced by another function":
            with pytest.raises(TaskFailed, match="not known to call the same function"):
                handle.result(60)
        else:
            assert handle.result(60) == 2
