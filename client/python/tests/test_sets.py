"""What only Python's `work_many` has. The behavior suite has the rules that all clients share."""

import asyncio
import contextlib
import contextvars
import logging
import os
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any
from unittest import mock

from proxy import Gate, Proxy

from millrace import AsyncClient, Client, Dead, Hook, Job, Release
from millrace._sets import SetWorker

span: contextvars.ContextVar[str | None] = contextvars.ContextVar("span", default=None)


class Spans(Hook):
    def __init__(self) -> None:
        self.ended: list[tuple[str | None, str]] = []

    @contextlib.contextmanager
    def job(self, job: Job) -> Iterator[None]:
        token = span.set(job.text())
        try:
            yield
            self.ended.append((span.get(), "ok"))
        except Exception as error:
            self.ended.append((span.get(), str(error)))
            raise
        finally:
            span.reset(token)


class Sets(unittest.TestCase):
    def setUp(self) -> None:
        self.hook = Spans()
        self.client = self.enterContext(Client(os.environ["MILLRACE_URL"], hook=self.hook))
        self.topic = self._testMethodName
        self.client.ensure_queue(self.topic, "q", backoff_min="1h", backoff_max="1h")
        self.jobs = [self.client.publish(self.topic, value, key="k") for value in "ab"]
        self.stop = threading.Event()
        self.enterContext(self.assertLogs("millrace", logging.INFO))

    def run_set(self, result: Any) -> list[str]:
        """Runs both jobs in one set, and returns their states."""

        def handler(jobs: list[Job]) -> Any:
            self.stop.set()
            self.assertIsNone(span.get())
            return result

        self.client.work_many(self.topic, "q", handler, size=2, wait="1h", stop=self.stop)
        return self.states()

    def states(self) -> list[str]:
        return [self.client.status(self.topic, "q", job).state for job in self.jobs]

    def test_a_hook_surrounds_each_job_but_not_the_set(self) -> None:
        self.assertEqual(self.run_set(["sent", Dead("no address")]), ["acked", "dead"])
        self.assertEqual(self.hook.ended, [("a", "ok"), ("b", "no address")])

    def test_a_list_of_another_length_fails_all(self) -> None:
        self.assertEqual(self.run_set([None]), ["retrying"] * 2)
        self.assertIn("1 outcomes for 2 jobs", self.client.status(self.topic, "q", self.jobs[1]).error or "")

    def test_a_result_that_is_no_list_fails_all(self) -> None:
        self.assertEqual(self.run_set("ab"), ["retrying"] * 2)

    def test_an_exception_class_or_an_awaitable_is_no_result(self) -> None:
        forgotten = asyncio.sleep(0)
        self.addCleanup(forgotten.close)
        self.assertEqual(self.run_set([Release, forgotten]), ["ready", "retrying"])

    def test_a_future_is_no_result(self) -> None:
        self.assertEqual(self.run_set([None, Future()]), ["acked", "retrying"])

    def test_outcomes_for_a_reordered_list_fail_all(self) -> None:
        def handler(jobs: list[Job]) -> list[Dead | None]:
            self.stop.set()
            jobs.reverse()
            return [Dead("no address") if job.text() == "a" else None for job in jobs]

        self.client.work_many(self.topic, "q", handler, size=2, wait="1h", stop=self.stop)
        self.assertEqual(self.states(), ["retrying"] * 2)

    def test_the_async_client_runs_sets_on_its_loop(self) -> None:
        async def main() -> None:
            stop, loop = asyncio.Event(), asyncio.get_running_loop()

            async def handler(jobs: list[Job]) -> None:
                stop.set()
                self.assertIs(asyncio.get_running_loop(), loop)
                self.assertEqual([job.text() for job in jobs], ["a", "b"])

            async with AsyncClient(os.environ["MILLRACE_URL"]) as client:
                await client.work_many(self.topic, "q", handler, size=2, wait="1h", stop=stop)

        asyncio.run(main())
        self.assertEqual(self.states(), ["acked"] * 2)

    def test_the_handler_is_cancelled_once_all_jobs_are(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility="3s")
        seen: list[object] = []

        async def handler(jobs: list[Job]) -> None:
            self.stop.set()
            self.client.cancel(self.topic, "q", self.jobs[0])
            await asyncio.to_thread(jobs[0].cancelled.wait)
            seen.append(jobs[1].cancelled.is_set())
            self.client.cancel(self.topic, "q", self.jobs[1])
            try:
                await asyncio.Event().wait()
            finally:
                seen.append("cancelled")

        self.client.work_many(self.topic, "q", handler, size=2, wait="1h", drain_timeout="1h", stop=self.stop)
        self.assertEqual(seen, [False, "cancelled"])

    def test_warnings_and_invalid_options(self) -> None:
        invalid: list[dict[str, Any]] = [{"size": 0}, {"size": 1001}, {"wait": -1}, {"size": 1000, "concurrency": 101}]
        for options in invalid:
            with self.assertRaises(ValueError):
                self.client.work_many(self.topic, "q", print, **options)

        self.client.ensure_queue(self.topic, "q", max_attempts=1, max_in_flight=1)
        lines: list[str] = []

        def note(record: logging.LogRecord) -> bool:
            lines.append(record.getMessage())
            if "may not fill" in lines[-1]:
                self.stop.set()
            return True

        logging.getLogger("millrace").addFilter(note)
        self.addCleanup(logging.getLogger("millrace").removeFilter, note)
        self.client.work_many(self.topic, "q", lambda _: None, stop=self.stop)
        self.assertIn("queue q has max_attempts=1, so one exception dead-letters a whole set", lines)
        self.assertIn("queue q has max_in_flight=1, so sets of 100 jobs may not fill", lines)


class Backlog(unittest.TestCase):
    def setUp(self) -> None:
        self.proxy = self.enterContext(Proxy())
        self.client = self.enterContext(Client(self.proxy.url))
        self.gate = Gate()

    def sizes(self) -> list[int]:
        """One job arrives alone, and thirty more while it runs."""
        topic, stop = self._testMethodName, threading.Event()
        sizes: list[int] = []
        joined, join = threading.Semaphore(0), SetWorker._run

        def count(*arguments: Any) -> None:
            join(*arguments)
            joined.release()

        def handler(jobs: list[Job]) -> None:
            if sizes:
                self.gate.open.set()
            else:
                self.client.publish_many(topic, range(30))
                for _ in range(10):
                    joined.acquire()
            sizes.append(len(jobs))
            if sum(sizes) == 31:
                stop.set()

        self.client.ensure_topic(topic, partitions=1)
        self.client.publish(topic, "alone")
        with mock.patch.object(SetWorker, "_run", count):
            self.client.work_many(topic, "q", handler, size=10, wait=0, stop=stop)
        return sizes

    def test_sets_become_full_again(self) -> None:
        with mock.patch("millrace._sets.REFILL_WAIT", 3600):
            self.assertEqual(self.sizes(), [1, 10, 10, 10])

    def test_an_unanswered_settlement_does_not_stop_the_next_set(self) -> None:
        self.proxy.faults["settle"] = [self.gate]
        with mock.patch("millrace._sets.REFILL_WAIT", 0.01):
            self.assertEqual(self.sizes()[:2], [1, 9])
