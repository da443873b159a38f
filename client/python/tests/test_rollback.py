"""The settings of tasks after a rollback."""

from typing import Any

import pytest

from millrace import Client, Tasks

TOPIC = "/v1/topics/tasks.default"


def deploy(client: Client, app: Tasks) -> list[dict[str, Any]]:
    """Does what a worker does when it starts, and returns the settings of the topic and the queue."""
    app._queues.prepare("default")
    return [client.request("GET", path)["settings"] | {"revision": None} for path in (TOPIC, f"{TOPIC}/queues/workers")]


def test_a_rollback_restores_the_defaults_of_tasks(millrace_client: Client, caplog: pytest.LogCaptureFixture) -> None:
    first = deploy(millrace_client, Tasks(revision=1))
    queues: dict[str, Any] = {"default": {"rate": "5/s", "max_attempts": 2}}
    topics = {"default": {"max_backlog": 10}}
    second = deploy(millrace_client, Tasks(queues=queues, topics=topics, revision=2))
    assert deploy(millrace_client, Tasks(revision=1)) == second != first
    assert "stay" not in caplog.text

    assert deploy(millrace_client, Tasks()) == second
    assert deploy(millrace_client, Tasks(revision=3)) == first


def test_a_restart_keeps_what_an_operator_has_set(millrace_client: Client) -> None:
    first = deploy(millrace_client, Tasks(revision=1))
    millrace_client.ensure_queue("tasks.default", "workers", rate="5/s", max_attempts=50)
    _, queue = deploy(millrace_client, Tasks(revision=1))
    assert (queue["rate"], queue["max_attempts"]) == ("5/s", "50")
    assert deploy(millrace_client, Tasks(revision=2)) == first
