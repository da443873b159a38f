"""Handlers in child processes, and hooks."""

import asyncio
import contextlib
import contextvars
import ctypes
import functools
import logging
import os
import pickle
import resource
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import millrace
from millrace import AsyncClient, Client, Job, MillraceError, Outgoing, Processes, Status, _child
from millrace._pool import Pool
from millrace._runner import Run
from millrace.testing import make_job

leak: list[bytes] = []
tenant = contextvars.ContextVar[object]("tenant")


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def ended(pid: int) -> bool:
    try:
        return "\tZ" in Path(f"/proc/{pid}/status").read_text() and len(os.listdir(f"/proc/{pid}/task")) == 1
    except OSError:
        return True


async def touch_when_cancelled(file: str) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        Path(file).touch()


async def block_the_loop(file: str) -> None:
    try:
        Path(file + ".started").touch()
        time.sleep(600)
    finally:
        Path(file).touch()


def act(job: Job) -> object:
    match job.text().split():
        case ["segfault"]:
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            ctypes.string_at(0)
        case ["signal", number]:
            os.kill(os.getpid(), int(number))
        case ["exit"]:
            os.system("sleep 600 &")  # inherits the pipes
            os._exit(3)
        case ["gil", seconds]:
            ctypes.PyDLL(None).sleep(int(seconds))
        case ["family"]:
            print(os.getpid(), subprocess.Popen(["sleep", "600"]).pid, flush=True)
            ctypes.PyDLL(None).sleep(600)
        case ["await", file]:
            until(Path(file).exists)
        case ["async", file]:
            return touch_when_cancelled(file)
        case ["finally", file]:
            try:
                with contextlib.suppress(Exception):
                    Path(file + ".started").touch()
                    time.sleep(600)
            finally:
                Path(file).touch()
        case ["blocking", file]:
            return block_the_loop(file)
        case ["leak"]:
            leak.append(b"x" * (100 << 20))
    return os.getpid()


def broken() -> None:
    raise ImportError("no settings")


def never_kill() -> None:
    mock.patch.object(_child, "CLEANUP", 600).start()


def start_unless_marked(directory: str) -> None:
    """Fails once for each of the files `raise` and `die`."""
    for marker in Path(directory).iterdir():
        marker.unlink()
        if marker.name == "die":
            os.kill(os.getpid(), signal.SIGKILL)
        broken()


class Tenants(millrace.Hook):
    @contextlib.contextmanager
    def publish(self, topic: str, messages: Sequence[Outgoing]) -> Iterator[None]:
        for message in messages:
            message.headers = {**(message.headers or {}), "tenant": "acme"}
        with contextlib.suppress(MillraceError):
            yield

    @contextlib.contextmanager
    def job(self, job: Job) -> Iterator[None]:
        token = tenant.set(job.headers["tenant"])
        try:
            yield
        except KeyError as error:
            raise millrace.Dead(f"saw {error}") from None
        finally:
            tenant.reset(token)  # fails in another context


def plain(job: Job) -> None:
    raise KeyError(tenant.get())


async def awaited(job: Job) -> None:
    await asyncio.sleep(0)
    plain(job)


def returns_coroutine(job: Job) -> object:
    return awaited(job)


class ChildProcesses(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(os.environ["MILLRACE_URL"]))
        self.topic = self._testMethodName
        self.client.ensure_queue(self.topic, "q", max_attempts=1)
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "file")
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)

    @contextlib.contextmanager
    def working(self, handler: millrace.Handler = act, **options: Any) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor() as threads:
            options.setdefault("processes", True)
            worker = threads.submit(self.client.work, self.topic, "q", handler, stop=stop, **options)
            try:
                yield
            finally:
                stop.set()
                self.client.publish(self.topic, "ends the pending receive")
                worker.result()

    def run_job(self, text: str, timeout: float | None = None) -> Status:
        return self.client.wait(self.topic, "q", self.client.publish(self.topic, text, job_timeout=timeout), timeout=60)

    def test_a_crash_or_timeout_fails_only_its_job(self) -> None:
        neighbour = self.client.publish(self.topic, f"await {self.file}")
        with self.working(concurrency=2):
            self.assertIn("Segmentation fault", self.run_job("segfault").error or "")
            self.assertIn("out of memory", self.run_job("signal 9").error or "")
            self.assertIn("exited with status 3", self.run_job("exit").error or "")
            self.assertIn("timed out after 0.2s", self.run_job("gil 600", timeout=0.2).error or "")
            self.assertEqual(self.run_job("signal 15").state, "acked")
            self.run_job(f"async {self.file}", timeout=0.1)
            self.assertEqual(self.client.wait(self.topic, "q", neighbour).state, "acked")

    def test_a_timeout_lets_finally_run(self) -> None:
        real_cancel = Pool._cancel

        def cancel_once_started(pool: Pool, run: Run) -> None:
            until(Path(run.job.text().split()[1] + ".started").exists)
            real_cancel(pool, run)

        # However slow a child is, it reaches its `try` before the cancellation, and is not killed in its `finally`.
        self.enterContext(mock.patch.multiple(Pool, _cancel=cancel_once_started, grace=600))
        self.client.ensure_queue(self.topic, "q", visibility=3600)
        files = {kind: self.file.parent / kind for kind in ("finally", "blocking")}
        with self.working(concurrency=2, processes=Processes(initializer=never_kill)):
            for kind, file in files.items():
                self.assertIn("timed out", self.run_job(f"{kind} {file}", timeout=0.1).error or "")
            until(lambda: all(file.exists() for file in files.values()))

    def test_a_failed_start_is_repeated_once_a_child_has_started(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=3600)
        initializer = functools.partial(start_unless_marked, str(self.file.parent))
        with self.working(processes=Processes(initializer=initializer)):
            pid = int(self.run_job("a").result or "")
            for marker in "raise", "die":
                (self.file.parent / marker).touch()
            os.kill(pid, signal.SIGKILL)
            until(lambda: ended(pid))
            self.assertEqual(self.run_job("b").state, "acked")  # its only attempt
        self.assertEqual(os.listdir(self.file.parent), [])

    def test_the_lease_outlasts_a_held_gil(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility=3)
        with self.working():
            self.assertEqual(self.run_job("gil 4").state, "acked")

    def test_children_are_replaced(self) -> None:
        with self.working(processes=Processes(max_jobs=3, max_memory=90 << 20)):
            pids = [int(self.run_job(text).result or "") for text in ("a", "b", "c", "leak", "d")]
            self.assertEqual([pids.index(pid) for pid in pids], [0, 0, 0, 3, 4])
            os.kill(pids[-1], signal.SIGKILL)
            until(lambda: ended(pids[-1]))
            pids.append(int(self.run_job("after an idle child died").result or ""))
        self.assertTrue(all(map(ended, pids)))

    def test_no_process_outlives_the_parent(self) -> None:
        work = f"millrace.AsyncClient().work({self.topic!r}, 'q', act, processes=True, drain_timeout=0)"
        command = [sys.executable, "-c", f"from test_processes import *; asyncio.run({work})"]
        self.client.publish(self.topic, "family")  # its only attempt must be left after the drain
        for number in signal.SIGTERM, signal.SIGKILL:
            with subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE) as parent:
                self.assertTrue(parent.stdout and parent.stdout.readline())
                parent.send_signal(number)
                parent.communicate(timeout=60)  # the output ends with the last process that has it

    def test_a_pool_that_cannot_start_takes_no_job(self) -> None:
        job = self.client.publish(self.topic, "a")
        with self.assertRaisesRegex(TypeError, "top level"):
            self.client.work(self.topic, "q", lambda _: None, processes=True)
        with self.assertRaisesRegex(TypeError, "concurrency"):
            self.client.work(self.topic, "q", act, processes=4)  # type: ignore[arg-type]
        with self.assertRaisesRegex(MillraceError, "PROCESS_FAILED.*no settings"):
            self.client.work(self.topic, "q", act, processes=Processes(initializer=broken))
        self.assertRaises(ValueError, Processes, max_jobs=0)
        self.file.write_text(f"import millrace\nmillrace.Client().work({self.topic!r}, 'q', print, processes=True)")
        unguarded = subprocess.run([sys.executable, self.file], capture_output=True, text=True, timeout=60)
        self.assertIn("__main__", unguarded.stderr.splitlines()[-1])
        self.assertEqual(self.client.status(self.topic, "q", job).attempts, 0)

    def test_jobs_and_control_exceptions_can_be_pickled(self) -> None:
        job = make_job({"a": 1}, attempt=3)
        job.cancelled.set()
        copy = pickle.loads(pickle.dumps(job))
        self.assertEqual((copy, copy.json(), copy.attempt, copy.cancelled.is_set()), (job, {"a": 1}, 3, True))
        for error in millrace.RetryIn("1m", "busy"), millrace.Snooze(2), millrace.Dead("no"), millrace.Release():
            copy = pickle.loads(pickle.dumps(error))
            self.assertEqual((repr(copy), vars(copy)), (repr(error), vars(error)))

    def test_the_hook_surrounds_every_kind_of_handler(self) -> None:
        self.client = self.enterContext(Client(hook=Tenants()))
        for handler in plain, awaited, returns_coroutine:
            for processes in False, True:
                with self.subTest(handler, processes=processes), self.working(handler, processes=processes):
                    self.assertEqual(self.run_job("a").error, "rejected: saw 'acme'")

    def test_the_hook_surrounds_every_kind_of_publish(self) -> None:
        blocking, client, message = self.enterContext(Client(hook=Tenants())), AsyncClient(hook=Tenants()), Outgoing(1)
        blocking.publish_many(self.topic, [message, 2])
        asyncio.run(client.publish(self.topic, 3))
        asyncio.run(client.publish_many(self.topic, [4], ids=["d"]))
        asyncio.run(client.close())
        self.assertEqual([m.headers["tenant"] for m in blocking.read(self.topic).messages], ["acme"] * 4)
        self.assertIsNone(message.headers)
        self.assertRaises(MillraceError, blocking.publish, "not a name!", "a")
