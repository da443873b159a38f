"""Schedules that are declared beside a task. It is also the worker's module."""

import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from test_processes import until
from test_tasks import HERE, WORKER, running

from millrace import Client, MillraceError, Published, Schedule, Tasks
from millrace._schedules import EXPIRE_AFTER, RENEW_AFTER, SYNC_INTERVAL, Synchronizer

pytestmark = pytest.mark.usefixtures("millrace_client")
CRON = "/v1/topics/tasks.default/cron"
ticking, mistyped = Tasks(), Tasks()


def report(kind: str = "") -> str:
    return kind


tick = ticking.task(name="tick")(report).using(queue="clock", key=7, job_timeout="1m", priority="low")
tick.schedule(Schedule("tick", every=1), kind="tock")
mistyped.task(report).schedule(Schedule("typo", cron="0 25 * * *"))


class Deployment:
    """Workers that run in virtual time."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.now = 1_000_000
        self.workers: list[Synchronizer] = []

    def start(self, revision: int | None = None, **hours: int) -> Synchronizer:
        """Starts a worker that declares a daily schedule for each keyword."""
        app = Tasks(revision=revision)
        task = app.task(report)
        for name, hour in hours.items():
            task.schedule(Schedule(name, cron=f"0 {hour} * * *"), name)
        app._queues.prepare("default")
        worker = Synchronizer(app._queues, "default", app._schedules.by_queue.get("default", {}))
        worker.sync(self.now)
        self.workers.append(worker)
        return worker

    def run(self, seconds: int) -> list[dict[str, int]]:
        """Returns each state that the broker's schedules had meanwhile."""
        states = [self.hours()]
        for _ in range(seconds // SYNC_INTERVAL):
            self.now += SYNC_INTERVAL
            for worker in self.workers:
                worker.sync(self.now)
                if (state := self.hours()) != states[-1]:
                    states.append(state)
        return states

    def schedules(self) -> dict[str, Any]:
        listed = self.client.request("GET", CRON + "?limit=1000")["schedules"]
        return {schedule["name"].removeprefix("declared."): schedule for schedule in listed}

    def hours(self) -> dict[str, int]:
        return {name: int(schedule["cron"].split()[1]) for name, schedule in self.schedules().items()}


@pytest.fixture
def deployment(millrace_client: Client) -> Deployment:
    return Deployment(millrace_client)


def test_a_worker_with_an_older_revision_changes_nothing(deployment: Deployment) -> None:
    old = deployment.start(1, kept=1, changed=2, removed=3)
    new = deployment.start(2, kept=1, changed=4, added=5)
    deployment.workers.remove(old)
    expected = {"kept": 1, "changed": 4, "added": 5}
    assert deployment.run(EXPIRE_AFTER + 2 * SYNC_INTERVAL)[-1] == expected
    deployment.workers.remove(new)
    deployment.start(1, kept=1, changed=2, removed=3)
    assert deployment.run(2 * EXPIRE_AFTER) == [expected]
    deployment.start(3, kept=1, changed=2, removed=3)  # a rollback
    assert deployment.run(EXPIRE_AFTER + 2 * SYNC_INTERVAL)[-1] == {"kept": 1, "changed": 2, "removed": 3}


def test_an_older_revision_keeps_the_settings(millrace_client: Client, caplog: pytest.LogCaptureFixture) -> None:
    for revision in 1, 2, 1:
        queues, topics = {"mail": {"max_attempts": revision}}, {"mail": {"partitions": revision}}
        Tasks(revision=revision, queues=queues, topics=topics)._queues.prepare("mail")
    assert millrace_client.request("GET", "/v1/topics/tasks.mail")["settings"]["partitions"] == "2"
    assert millrace_client.request("GET", "/v1/topics/tasks.mail/queues/workers")["settings"]["max_attempts"] == "2"
    assert caplog.text.count("revision 2 is newer than 1") == 2


@pytest.mark.parametrize("revision", [0, "2", True, 2**53 + 1])
def test_an_invalid_revision_is_refused_at_once(revision: Any) -> None:
    with pytest.raises(ValueError, match="revision must be"):
        Tasks(revision=revision)


def test_a_rolling_deploy(deployment: Deployment) -> None:
    old = deployment.start(kept=1, changed=2, removed=3)
    deployment.client.request("POST", CRON + "/declared.changed/pause")
    deployment.start(kept=1, changed=4, added=5)
    assert deployment.run(2 * EXPIRE_AFTER) == [{"kept": 1, "changed": 4, "removed": 3, "added": 5}]
    deployment.workers.remove(old)
    assert deployment.run(EXPIRE_AFTER + SYNC_INTERVAL)[-1] == {"kept": 1, "changed": 4, "added": 5}
    assert deployment.schedules()["changed"]["paused"]


def test_an_old_worker_restarts_during_a_deploy(deployment: Deployment) -> None:
    deployment.start(changed=4, added=5)
    old = deployment.start(changed=2)
    assert deployment.run(2 * EXPIRE_AFTER) == [{"changed": 2, "added": 5}]
    deployment.workers.remove(old)
    assert deployment.run(EXPIRE_AFTER + SYNC_INTERVAL)[-1] == {"changed": 4, "added": 5}


def test_only_declared_schedules_are_deleted(deployment: Deployment) -> None:
    many = {f"n{i}": 1 for i in range(101)}  # more than a page
    deployment.workers.remove(deployment.start(**many))
    for name in "a", "declared.by-hand", "z":
        deployment.client.ensure_schedule("tasks.default", name, cron="0 9 * * *")
    deployment.start()
    assert deployment.run(EXPIRE_AFTER)[-1] == {"a": 9, "by-hand": 9, "z": 9}


def test_an_outage_deletes_and_replaces_nothing(deployment: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    old = deployment.start(changed=2)
    deployment.start(changed=4, added=5)
    deployment.run(RENEW_AFTER - SYNC_INTERVAL)
    with monkeypatch.context() as patch:
        patch.setattr(old, "_list", Mock(side_effect=MillraceError("UNAVAILABLE", "no broker answers")))
        for _ in range(EXPIRE_AFTER // SYNC_INTERVAL):
            deployment.now += SYNC_INTERVAL
            old.try_sync(strict=False)
    assert deployment.run(2 * EXPIRE_AFTER) == [{"changed": 4, "added": 5}]


@pytest.mark.parametrize("failing", ["_list", "_update"])
def test_an_outage_restarts_the_wait_for_a_renewal(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    deployment.workers.remove(deployment.start(removed=3))
    worker = deployment.start()
    deployment.run(EXPIRE_AFTER - SYNC_INTERVAL)
    with monkeypatch.context() as patch:
        patch.setattr(worker, failing, Mock(side_effect=MillraceError("NO_QUORUM", "no majority answers", 503)))
        worker.try_sync(strict=False)
    assert deployment.run(EXPIRE_AFTER) == [{"removed": 3}]
    assert deployment.run(SYNC_INTERVAL)[-1] == {}


@pytest.mark.parametrize("skew", [-86_400, 86_400])
def test_clocks_need_not_agree(deployment: Deployment, skew: int) -> None:
    deployment.workers.remove(deployment.start(kept=1, removed=3))
    deployment.now += skew
    deployment.start()
    assert deployment.hours() == {"kept": 1, "removed": 3}
    deployment.start(kept=1)
    assert deployment.run(2 * EXPIRE_AFTER)[-1] == {"kept": 1}
    assert deployment.run(2 * EXPIRE_AFTER) == [{"kept": 1}]


def test_a_refused_schedule_does_not_hold_up_the_others(deployment: Deployment) -> None:
    with pytest.raises(MillraceError, match="the schedule bad: "):
        deployment.start(bad=25, good=1)
    assert deployment.hours() == {"good": 1}


def test_changes_by_hand_are_undone(deployment: Deployment) -> None:
    deployment.start(deleted=1, changed=2, kept=3)
    kept = deployment.schedules()["kept"]
    deployment.client.request("DELETE", CRON + "/declared.deleted")
    deployment.client.ensure_schedule("tasks.default", "declared.changed", cron="0 9 * * *")
    assert deployment.run(RENEW_AFTER - SYNC_INTERVAL)[-1] == {"deleted": 1, "changed": 2, "kept": 3}
    assert deployment.schedules()["kept"]["headers"] == kept["headers"]  # it was not written needlessly


def test_the_worker_runs_a_schedule(millrace_client: Client) -> None:
    with running(WORKER, "test_schedules:ticking", "--threads"):
        until(lambda: "declared.tick" in str(millrace_client.request("GET", "/v1/cron")))
        job = next(millrace_client.follow("tasks.clock")).messages[0]
        assert (job.key, job.priority, job.headers["x-timeout-ms"]) == ("7", "low", "60000")
        assert job.headers["x-job-type"] == "tick"  # so that under latest it replaces no other task's call
        first = Published(job.partition, job.offset)
        assert millrace_client.wait("tasks.clock", "workers", first, timeout=60).result == '"tock"'


def test_bad_declarations() -> None:
    task = Tasks().task(report)
    daily = Schedule("daily", cron="@daily")
    with pytest.raises(TypeError, match="unexpected keyword"):
        task.schedule(daily, sort="a")  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="not JSON"):
        task.schedule(daily, Path())  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="option ttl"):
        task.using(ttl=1).schedule(daily)
    task.schedule(daily)
    with pytest.raises(ValueError, match="another schedule named 'daily'"):
        task.schedule(daily, "other")
    with pytest.raises(ValueError, match="either cron or every"):
        Schedule("never")
    with pytest.raises(ValueError, match="at least one second"):
        Schedule("often", every=0)
    with pytest.raises(ValueError, match="name"):
        Schedule("a/b", every=1)
    worker = subprocess.run([WORKER, "test_schedules:mistyped"], cwd=HERE, capture_output=True, text=True, timeout=60)
    assert worker.returncode == 1 and "the schedule typo: " in worker.stderr and "Traceback" not in worker.stderr
