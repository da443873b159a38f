"""A saved ID leads to the final outcome of its call, and never to that of another function."""

import asyncio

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
