"""Handlers that fail, hang or block, and workers inside other programs."""

import asyncio
import contextlib
import ctypes
import gc
import json
import logging
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
import unittest
import weakref
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

from proxy import Exchange, Gate, Proxy

from millrace import AsyncClient, Client, Dead, Hook, Job, MillraceError, Release, Snooze, _threads, _worker
from millrace._settle import Item, settle


class Unprintable(BaseException):
    def __str__(self) -> str:
        raise ValueError


class Clock:
    """Lets a test move time.monotonic forward."""

    def __enter__(self) -> Clock:
        real, self._skipped = time.monotonic, 0.0
        self._patch = mock.patch("time.monotonic", lambda: real() + self._skipped)
        self._patch.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._patch.stop()

    def skip(self, seconds: float) -> None:
        self._skipped += seconds


def attempt_of(job: Job) -> str:
    return f"attempt {job.attempt}"


async def awaited_attempt_of(job: Job) -> str:
    return attempt_of(job)


class Workers(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(os.environ["MILLRACE_URL"]))
        self.topic = self._testMethodName
        self.client.ensure_queue(self.topic, "q", max_attempts=1)
        self.job = self.client.publish(self.topic, "a")
        self.stop = threading.Event()
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)

    def run_program(self, text: str) -> int:
        prelude = f"import asyncio, millrace, os, signal, time\ntopic = {self.topic!r}\n"
        return subprocess.run([sys.executable, "-c", prelude + text], timeout=60).returncode

    def state(self) -> tuple[str, int]:
        status = self.client.status(self.topic, "q", self.job)
        return status.state, status.attempts

    def test_process_waits_for_a_thread_of_a_handler_but_not_for_a_hung_handler(self) -> None:
        program = """
import atexit, threading
stop, finished = threading.Event(), threading.Event()
atexit.register(lambda: os._exit(7 if finished.is_set() else 1))
def finish():
    threading.main_thread().join()
    time.sleep(0.1)
    finished.set()
def plain(job):
    threading.Thread(target=finish).start()
    stop.set()
    threading.Event().wait()
async def awaited(job):
    threading.Thread(target=finish).start()
    stop.set()
millrace.Client().work(topic, "q", HANDLER, stop=stop, drain_timeout=0.1)
"""
        self.client.publish(self.topic, "b")
        for handler in "awaited", "plain":
            self.assertEqual(self.run_program(program.replace("HANDLER", handler)), 7, handler)

    def test_log_of_a_cancelled_job(self) -> None:
        def handler(job: Job) -> None:
            self.client.cancel(self.topic, "q", self.job)
            job.cancelled.wait(60)
            self.stop.set()

        self.client.ensure_queue(self.topic, "q", visibility=3)
        logging.disable(logging.NOTSET)
        with self.assertLogs("millrace", "WARNING") as logs:
            self.client.work(self.topic, "q", handler, stop=self.stop, concurrency=1)
        text = "\n".join(logs.output)
        self.assertIn("the handler is cancelled: the job was cancelled, purged or expired", text)
        self.assertRegex(text, "ack is refused.* the job was cancelled, purged or expired")
        self.assertNotIn("again", text)

    def test_failures_that_are_logged_in_turn_share_a_request(self) -> None:
        proxy = self.enterContext(Proxy())
        self.enterContext(mock.patch.object(_worker, "FAILURE_WAIT", 60))
        self.client.ensure_queue(self.topic, "long", visibility=600)
        self.client.publish_many(self.topic, ["b"] * 9)
        all_failed, turn = threading.Barrier(10, self.stop.set), threading.Lock()

        def log_slowly(*_: object, **__: object) -> None:
            all_failed.wait(60)
            with turn:
                time.sleep(0.005)

        def handler(job: Job) -> None:
            raise OSError

        with Client(proxy.url) as client, mock.patch.object(_threads.log, "warning", log_slowly):
            client.work(self.topic, "long", handler, stop=self.stop, concurrency=10)
        self.assertEqual([len(json.loads(body)["items"]) for body in proxy.requests["settle"]], [10])

    def test_reasons(self) -> None:
        def handler(job: Job) -> object:
            match job.text():
                case "group":
                    raise ExceptionGroup("both", [KeyError("k"), OSError("é" * 5000)])
                case "unprintable":
                    raise Unprintable
                case "generator":
                    return (n for n in range(1))
                case "dead":
                    self.stop.set()
                    raise Dead("no user") from KeyError(7)
            raise AssertionError from OSError("refused")

        jobs = [self.job, *self.client.publish_many(self.topic, ["group", "unprintable", "generator", "dead"])]
        self.client.work(self.topic, "q", handler, stop=self.stop)
        reasons = [
            r"AssertionError; caused by OSError: refused\n  at handler \(.*test_worker.py:\d+\)$",
            "both.*KeyError: 'k'; caused by OSError: é",
            "Unprintable",
            "returned a generator",
            "no user; caused by KeyError: 7",
        ]
        for job, reason in zip(jobs, reasons, strict=True):
            self.assertRegex(self.client.wait(self.topic, "q", job).error or "", reason)

    def test_worker_survives_a_change_of_its_filter_during_its_first_long_poll(self) -> None:
        proxy = self.enterContext(Proxy())

        def interrupt_long_poll(exchange: Exchange) -> None:
            if json.loads(exchange.body)["wait"] == "0s":
                proxy.faults["receive"].append(interrupt_long_poll)
                exchange.forward()
                return
            self.client.ensure_queue(self.topic, "filtered", match="type=a,b")
            self.client.publish(self.topic, "new", headers={"type": "b"})
            exchange.close_connection = True

        seen: list[str] = []

        def handler(job: Job) -> None:
            seen.append(job.text())
            self.stop.set()

        self.client.ensure_queue(self.topic, "filtered", match="type=a")
        proxy.faults["receive"].append(interrupt_long_poll)
        with Client(proxy.url) as client:
            client.work(self.topic, "filtered", handler, match="type=a", stop=self.stop)
        self.assertEqual(seen, ["new"])

    def test_redriven_job_names_its_copy(self) -> None:
        def handler(_: Job) -> None:
            self.stop.set()
            raise Dead

        self.client.work(self.topic, "q", handler, stop=self.stop)
        while not self.client.redrive_queue(self.topic, "q").moved:  # the letter is written a little later
            pass
        self.assertEqual(self.client.status(self.topic, "q", self.job).redriven_to, f"{self.topic}/0@1")

    def test_failed_job_frees_its_memory_without_the_collector(self) -> None:
        alive: weakref.WeakSet[threading.Event] = weakref.WeakSet()
        counts = []

        def plain(job: Job) -> None:
            counts.append(len(alive))
            local = threading.Event()
            alive.add(local)
            if job.text() == "last":
                self.stop.set()
            raise ValueError

        async def coroutine(job: Job) -> None:
            plain(job)

        self.client.publish(self.topic, "last")
        gc.disable()
        self.addCleanup(gc.enable)
        for handler in plain, coroutine:
            self.stop.clear()
            self.client.work(self.topic, handler.__name__, handler, stop=self.stop)
        self.assertEqual(set(counts), {0})

    def test_one_thread_and_one_request_for_each_job(self) -> None:
        proxy = self.enterContext(Proxy())
        threads = set()

        def handler(job: Job) -> None:
            threads.add(threading.current_thread())
            if job.offset == 20:
                self.stop.set()

        self.client.publish_many(self.topic, range(20))
        Client(proxy.url).work(self.topic, "q", handler, stop=self.stop)
        self.assertEqual((len(threads), len(proxy.requests["receive"]), len(proxy.requests["settle"])), (1, 1, 21))

    def test_ack_is_repeated_after_an_unreadable_answer(self) -> None:
        proxy = self.enterContext(Proxy())
        proxy.faults["settle"] = [lambda exchange: exchange.answer(200, {"results": []})]
        Client(proxy.url).work(self.topic, "q", lambda _: self.stop.set(), stop=self.stop)
        self.assertEqual(self.state()[0], "acked")

    def test_a_cancelled_handler_does_not_reclaim_its_job(self) -> None:
        receive = f"/v1/topics/{self.topic}/queues/q/receive"
        messages = self.client.request("POST", receive, {})["messages"]
        sent: list[tuple[str, bool]] = []
        outlasted, clock = threading.Event(), self.enterContext(Clock())

        def refuse_all(exchange: Exchange) -> None:
            items = json.loads(exchange.body).get("items", [])
            if items and not outlasted.is_set():
                clock.skip(1)  # the lease runs out
                outlasted.set()
            sent.extend((item["action"], "reclaim" in item) for item in items)
            results = [{"ok": False, "error": {"code": "LEASE_LOST", "status": 409, "detail": "injected"}}] * len(items)
            jobs = [messages.pop()] if messages else []
            exchange.answer(207 if items else 200, {"results": results, "messages": jobs, "visibility_seconds": 1})

        def handle(job: Job) -> None:
            job.cancelled.wait()
            self.stop.set()

        proxy = self.enterContext(Proxy())
        proxy.usually = refuse_all
        Client(proxy.url).work(self.topic, "q", handle, stop=self.stop, drain_timeout=600)
        self.assertIn(("extend", True), sent)
        self.assertEqual([reclaim for action, reclaim in sent if action == "ack"][-1:], [False])

    def test_a_lease_is_extended_for_as_long_as_the_handler_runs(self) -> None:
        clock = self.enterContext(Clock())
        messages = self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/receive", {})["messages"]
        extensions = threading.Semaphore(0)
        extended: list[bool] = []

        def answer(exchange: Exchange) -> None:
            items = json.loads(exchange.body).get("items", [])
            jobs = [messages.pop()] if messages else []
            exchange.answer(200, {"results": [{"ok": True}] * len(items), "messages": jobs, "visibility_seconds": 3600})
            if any(item["action"] == "extend" for item in items):
                extensions.release()

        def handle(_: Job) -> None:
            clock.skip(1800)
            extended.append(extensions.acquire(timeout=20))
            self.stop.set()

        proxy = self.enterContext(Proxy())
        proxy.usually = answer
        Client(proxy.url).work(self.topic, "q", handle, stop=self.stop)
        self.assertEqual(extended, [True])

    def test_a_job_that_arrives_after_its_lease_is_not_started(self) -> None:
        clock = self.enterContext(Clock())
        message = self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/receive", {})["messages"][0]

        def first_settlement(handler: Callable[[Job], object], delay: float, processes: bool) -> str:
            stop, actions, messages = threading.Event(), list[str](), [message]

            def answer(exchange: Exchange) -> None:
                items = json.loads(exchange.body).get("items", [])
                actions.extend(item["action"] for item in items if item["action"] != "extend")
                if actions:
                    stop.set()
                jobs = [messages.pop()] if messages else []
                clock.skip(delay * len(jobs))
                exchange.answer(
                    200, {"results": [{"ok": True}] * len(items), "messages": jobs, "visibility_seconds": 20}
                )

            with Proxy() as proxy:
                proxy.usually = answer
                Client(proxy.url).work(self.topic, "q", handler, stop=stop, processes=processes)
            return actions[0]

        for handler, processes in (attempt_of, False), (awaited_attempt_of, False), (attempt_of, True):
            with self.subTest(handler=handler.__name__, processes=processes):
                self.assertEqual(first_settlement(handler, 2, processes), "ack")
                self.assertEqual(first_settlement(handler, 20, processes), "release")

    def test_a_thread_that_cannot_start_costs_no_attempt(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=3600)
        real, failures = _threads.spawn, [RuntimeError("can't start new thread")]
        first_runs, second_ran = threading.Event(), threading.Event()

        def spawn(name: str, function: _threads.Callback) -> threading.Thread:
            if name == "millrace-job" and first_runs.is_set() and failures:
                raise failures.pop()
            return real(name, function)

        def handle(job: Job) -> None:
            if job.text() == "b":
                second_ran.set()
                self.stop.set()
            else:
                first_runs.set()
                self.client.publish(self.topic, "b")
                second_ran.wait()

        with mock.patch.object(_threads, "spawn", spawn):
            self.client.work(self.topic, "q", handle, concurrency=2, stop=self.stop)
        self.assertEqual((failures, second_ran.is_set()), ([], True))

    def test_hung_handlers_time_out_and_then_fail_the_worker(self) -> None:
        jobs = [self.job, self.client.publish(self.topic, "b", job_timeout="20ms")]
        never = threading.Event()
        self.addCleanup(never.set)
        with self.assertRaisesRegex(MillraceError, "HANDLERS_HUNG"):
            self.client.work(self.topic, "q", lambda _: never.wait(), timeout=0.01)
        for job, after in zip(jobs, ["0.01s", "0.02s"], strict=True):
            self.assertIn("timed out after " + after, self.client.wait(self.topic, "q", job).error or "")

    def test_returned_failure_counts_as_raised(self) -> None:
        seen = []

        class Watching(Hook):
            @contextlib.contextmanager
            def job(self, job: Job) -> Iterator[None]:
                try:
                    yield
                except Exception as error:
                    seen.append(error)
                    raise

        watched = self.enterContext(Client(hook=Watching()))
        failures = [(Dead("bad"), "dead"), (ValueError(), "dead"), (Snooze(600), "retrying"), (Release, "ready")]
        workers: list[Callable[..., None]] = [self.client.work, watched.work, self.client.work_many]
        for number, (failure, state) in enumerate(failures):
            for kind, work in enumerate(workers):
                queue, stop = f"{number}-{kind}", threading.Event()

                def handler(_: object, stop: threading.Event = stop, failure: object = failure) -> Any:
                    stop.set()
                    return failure

                self.client.ensure_queue(self.topic, queue, max_attempts=1)
                work(self.topic, queue, handler, stop=stop)
                self.assertEqual(self.client.status(self.topic, queue, self.job).state, state, (failure, kind))
        self.assertEqual(len(seen), len(failures))

    def test_lease_is_extended_while_a_refused_settlement_gets_no_answer(self) -> None:
        refusals = [MillraceError("THROTTLED", "full", 429)]
        extended = threading.Event()

        def refusing(transport: Any, path: str, items: list[Item], *rest: Any) -> object:
            if items[0].outcome.action == "extend":
                extended.set()
            elif refusals:
                return [refusals.pop()], {}
            extended.wait(30)
            return settle(transport, path, items, *rest)

        self.client.ensure_queue(self.topic, "q", visibility=6)
        with mock.patch("millrace._worker.settle", refusing):
            self.client.work(self.topic, "q", lambda _: self.stop.set(), stop=self.stop)
        self.assertTrue(extended.is_set())

    def hold_the_gil(self, seconds: int) -> Callable[[object], None]:
        def handler(_: object) -> None:
            ctypes.PyDLL(None).sleep(seconds)
            self.stop.set()

        return handler

    def test_held_gil_keeps_its_lease(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=8)
        self.client.work(self.topic, "q", self.hold_the_gil(10), stop=self.stop)
        self.assertEqual(self.state(), ("acked", 1))

    def test_held_gil_keeps_no_lease_beyond_the_timeout(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=2)
        self.client.work(self.topic, "q", self.hold_the_gil(4), stop=self.stop, timeout=0.5)
        self.assertIn("lease lost", self.client.wait(self.topic, "q", self.job).error or "")

    def test_held_gil_keeps_no_other_lease_beyond_the_timeout(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=8)
        self.client.publish(self.topic, "blocks")
        settling, blocked = threading.Event(), threading.Event()

        def handler(job: Job) -> None:
            if job.text() == "blocks":
                settling.wait(60)
                self.hold_the_gil(10)(job)
                blocked.set()

        def delayed(transport: Any, path: str, items: list[Item], *rest: Any) -> object:
            settling.set()
            blocked.wait(60)
            return settle(transport, path, items, *rest)

        with mock.patch("millrace._worker.settle", delayed):
            self.client.work(self.topic, "q", handler, stop=self.stop, concurrency=2, timeout=0.5)
        self.assertIn("lease lost", self.client.status(self.topic, "q", self.job).error or "")

    def test_gil_held_outside_the_worker_keeps_a_finished_job(self) -> None:
        def blocked(transport: Any, path: str, items: list[Item], *rest: Any) -> object:
            if not self.stop.is_set():
                self.hold_the_gil(10)(None)  # as another queue's handler would
            return settle(transport, path, items, *rest)

        self.client.ensure_queue(self.topic, "q", visibility=8)
        with mock.patch("millrace._worker.settle", blocked):
            self.client.work(self.topic, "q", lambda _: None, stop=self.stop)
        self.assertEqual(self.state(), ("acked", 1))

    def test_worker_that_runs_another_program_keeps_no_lease(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=2)
        successor = f"from millrace import *; Client().wait({self.topic!r}, 'q', {self.job!r}, timeout=30)"
        program = f"""
import sys
millrace.Client().work(topic, "q", lambda _: os.execv(sys.executable, [sys.executable, "-c", {successor!r}]))
"""
        self.assertEqual(self.run_program(program), 0)
        self.assertEqual(self.state(), ("dead", 1))

    def test_tls_context_that_lists_no_authorities(self) -> None:
        tls = ssl.create_default_context()
        unlisted = mock.patch.object(tls, "get_ca_certs", side_effect=NotImplementedError)  # as in truststore
        with unlisted, Client(ssl=tls) as client:
            client.work(self.topic, "q", lambda _: self.stop.set(), stop=self.stop)
        self.assertEqual(self.state(), ("acked", 1))

    def test_frozen_program_is_not_started_again(self) -> None:
        with mock.patch("sys.frozen", True, create=True), mock.patch("subprocess.Popen") as start:
            self.client.work(self.topic, "q", lambda _: self.stop.set(), stop=self.stop)
        start.assert_not_called()

    def test_blocked_event_loop_keeps_its_lease(self) -> None:
        proxy = self.enterContext(Proxy())
        extension = Gate()
        extension.open.set()
        proxy.faults["settle"] = [extension]
        self.client.ensure_queue(self.topic, "q", visibility=6)
        stop = asyncio.Event()

        async def handler(_: Job) -> None:
            stop.set()
            extension.reached.wait(60)

        # A timeout raises extend_for, which would otherwise allow no extension.
        asyncio.run(AsyncClient(proxy.url).work(self.topic, "q", handler, stop=stop, extend_for=0.1, timeout="1h"))
        self.assertEqual(self.state(), ("acked", 1))

    def test_job_behind_a_hung_event_loop_is_released(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=4)
        self.job = self.client.publish(self.topic, "behind")
        never = threading.Event()
        self.addCleanup(never.set)

        async def handler(_: Job) -> None:
            never.wait()

        self.assertRaisesRegex(MillraceError, "HANDLERS_HUNG", self.client.work, self.topic, "q", handler, timeout=0.01)
        self.assertEqual(self.state(), ("ready", 0))

    def test_time_to_live_that_has_run_out(self) -> None:
        self.client.publish(self.topic, "expired", ttl=-5)
        time.sleep(0.01)
        received = self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/receive", {"max": 10})
        self.assertEqual([m["value"] for m in received["messages"]], ["a"])

    def test_hung_handler_keeps_neither_its_job_nor_the_process(self) -> None:
        for kind in "def", "async def":
            program = f"""
{kind} handler(job):
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(3600)
millrace.Client().work(topic, "q", handler, drain_timeout=0)
"""
            self.assertEqual((self.run_program(program), self.state()), (0, ("ready", 0)))

    def test_job_cancelled_by_the_drain_is_not_logged_as_failed(self) -> None:
        async def handler(_: Job) -> None:
            self.stop.set()
            await asyncio.Event().wait()

        logging.disable(logging.NOTSET)
        with self.assertLogs("millrace") as logs:
            self.client.work(self.topic, "q", handler, stop=self.stop, drain_timeout=0)
        self.assertNotIn("CancelledError", str(logs.output))
        self.assertEqual(self.state(), ("ready", 0))

    def test_only_a_later_signal_ends_the_process(self) -> None:
        program = """
async def handler(job):
    signal.raise_signal(signal.SIGINT)
    time.sleep(%s)
    signal.raise_signal(signal.SIGTERM)
asyncio.run(millrace.AsyncClient().work(topic, "q", handler))
"""
        self.assertEqual((self.run_program(program % 0), self.state()), (0, ("acked", 1)))
        self.client.publish(self.topic, "b")
        self.assertEqual(self.run_program(program % 1.1), -signal.SIGTERM)

    def test_web_server_exits_after_the_drain(self) -> None:
        program = """
import uvicorn
async def handler(job):
    signal.raise_signal(signal.SIGTERM)
    await asyncio.sleep(0.5)
async def app(scope, receive, send):
    await receive()
    worker = asyncio.create_task(millrace.AsyncClient().work(topic, "q", handler))
    await send({"type": "lifespan.startup.complete"})
    await receive()
    worker.cancel()
    await send({"type": "lifespan.shutdown.complete"})
uvicorn.run(app, host="127.0.0.1", port=0, log_level="error")
"""
        self.assertEqual((self.run_program(program), self.state()), (-signal.SIGTERM, ("acked", 1)))
