"""Runs Django's own tests of tasks against the millrace backend. The argument is the directory with their package.

The tests are written for Django's dummy and immediate backends, so this program puts millrace in the place of both:
as the dummy backend without a worker, and as the immediate backend with a worker that `enqueue` waits for.
"""

from __future__ import annotations

import logging
import sys
import threading
import unittest
from collections.abc import Sequence
from typing import Any
from unittest import mock

import django
from django.conf import settings
from django.tasks import Task, TaskResult

from millrace import Client, Job
from millrace.django import Backend
from millrace.django._execute import run_in_test
from millrace.django._result import Result

# test_custom_backend is missing because it only tests backends of its own.
MODULES = "tasks.test_tasks", "tasks.test_dummy_backend", "tasks.test_immediate_backend"

# These must fail, so that the list cannot become outdated.
EXCEPTIONS = {
    "DummyBackendTestCase.test_refresh_result": "it finishes a task by changing an object in the dummy's list",
    "DummyBackendTestCase.test_refresh_result_async": "it finishes a task by changing an object in the dummy's list",
    "ImmediateBackendTestCase.test_cannot_get_result": "it expects a backend without get_result",
    "ImmediateBackendTestCase.test_cannot_refresh_result": "it expects a backend without get_result",
    "ImmediateBackendTestCase.test_cannot_pass_run_after": "it expects a backend without run_after",
    "ImmediateBackendTestCase.test_throws_keyboard_interrupt": "it expects the task to run in the caller's thread",
}

client = Client()


def topics() -> list[str]:
    return [
        topic["name"] for topic in client.request("GET", "/v1/topics")["topics"] if topic["name"].startswith("tasks.")
    ]


class WithoutWorker(Backend):
    def clear(self) -> None:
        for topic in topics():
            client.request("DELETE", f"/v1/topics/{topic}")

    @property
    def results(self) -> list[TaskResult[..., Any]]:
        messages = client.read("tasks.default").messages
        return [self.get_result(f"default:0:{m.offset}:{m.headers['x-message-id']!s}") for m in messages]


class WithWorker(Backend):
    def enqueue(self, task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Result:
        result = super().enqueue(task, args, kwargs)
        client.ensure_queue("tasks.default", "workers", max_attempts=1)
        stop = threading.Event()

        def run_one(job: Job) -> object:
            stop.set()
            return run_in_test(self.alias, job)

        client.work("tasks.default", "workers", run_one, stop=stop)
        result.refresh()
        return result


class Outcomes(unittest.TestResult):
    def startTest(self, test: unittest.TestCase) -> None:
        WithoutWorker("default", {}).clear()  # a worker would run the calls of earlier tests
        super().startTest(test)


def main() -> None:
    sys.path.insert(0, sys.argv[1])
    settings.configure(
        TASKS={"default": {"BACKEND": "millrace.django.Backend"}},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    )
    django.setup()
    logging.getLogger().addHandler(logging.NullHandler())  # many of the tasks fail on purpose
    mock.patch("django.tasks.backends.dummy.DummyBackend", WithoutWorker).start()
    mock.patch("django.tasks.backends.immediate.ImmediateBackend", WithWorker).start()
    outcomes = Outcomes()
    unittest.defaultTestLoader.loadTestsFromNames(MODULES).run(outcomes)
    failed = {test.id().split(".", 2)[-1]: trace for test, trace in outcomes.failures + outcomes.errors}
    print(f"{outcomes.testsRun - len(failed) - len(outcomes.skipped)} of {outcomes.testsRun} tests pass")
    problems = [f"{name} fails:\n{failed[name]}" for name in failed.keys() - EXCEPTIONS.keys()]
    problems += [f"{name} is listed as an exception, but does not fail" for name in EXCEPTIONS.keys() - failed.keys()]
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
