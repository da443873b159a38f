"""What only the Python client has. make sdk-test runs this against a broker with authentication."""

import asyncio
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import threading
import tracemalloc
import unittest
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, assert_type
from uuid import UUID

from millrace import TOMBSTONE, AsyncClient, BatchError, CallFailed, Client, Job, MillraceError, Snooze, Step, Then
from millrace.outbox import PsycopgOutbox


@dataclass
class Parcel:
    kg: Decimal
    sent: date


class Blocking(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(os.environ["MILLRACE_URL"]))
        self.topic = self._testMethodName

    def test_values_keys_and_headers(self) -> None:
        self.client.publish(
            self.topic, {"é": [1, None]}, key=b"\xff", id='"é"', headers={"a:b": "é", "c": b"\xfe"}, priority="low"
        )
        (m,) = self.client.read(self.topic).messages
        self.assertEqual((m.text(), m.key, m.priority), ('{"é":[1,null]}', b"\xff", "low"))
        self.assertEqual(m.headers, {"x-message-id": '"é"', "a:b": "é", "c": b"\xfe"})

    def test_only_a_tombstone_deletes_a_key(self) -> None:
        self.assertRaisesRegex(TypeError, "TOMBSTONE", self.client.publish, self.topic, None, key="k")
        self.client.publish(self.topic, TOMBSTONE, key="k")
        self.client.publish(self.topic, None)
        stored = {m.key: (m.tombstone, m.value) for m in self.client.read(self.topic).messages}
        self.assertEqual(stored, {"k": (True, b""), None: (False, b"null")})

    def test_a_call_is_typed_and_needs_no_right_to_read(self) -> None:
        def double(job: Job) -> Parcel:
            parcel = job.json(Parcel)
            return replace(parcel, kg=2 * parcel.kg)

        self.client.ensure_queue(self.topic, "q")
        stop = threading.Event()
        worker = threading.Thread(target=self.client.work, args=(self.topic, "q", double), kwargs={"stop": stop})
        worker.start()
        self.addCleanup(worker.join)
        self.addCleanup(stop.set)
        caller = self.enterContext(Client(token=os.environ["CALLER_TOKEN"]))
        parcel = Parcel(Decimal("1.5"), date(2027, 1, 2))
        answer = assert_type(caller.ask(self.topic, "q", parcel, returns=Parcel), Parcel)
        self.assertEqual(answer, replace(parcel, kg=Decimal(3)))
        self.assertEqual(caller.ask(self.topic, "q", parcel, returns=str), '{"kg":"3.0","sent":"2027-01-02"}')
        self.assertRaisesRegex(TypeError, "expected int", caller.ask, self.topic, "q", parcel, returns=int)
        with self.assertLogs("millrace"), self.assertRaisesRegex(CallFailed, "^CALL_FAILED: TypeError: Parcel"):
            caller.ask(self.topic, "q", {})
        self.assertRaisesRegex(MillraceError, "DENIED", caller.read, self.topic)

        async def ask_many() -> list[Parcel]:  # so many that their streams are replaced
            shared = AsyncClient(token=os.environ["CALLER_TOKEN"])
            calls = []
            for kg in range(40):
                question = replace(parcel, kg=Decimal(kg))
                calls.append(asyncio.create_task(shared.ask(self.topic, "q", question, returns=Parcel)))
                await asyncio.sleep(0.01)
            await asyncio.to_thread(self.client.resume_queue, self.topic, "q")
            return await asyncio.gather(*calls)

        self.client.pause_queue(self.topic, "q")
        self.assertEqual([answer.kg for answer in asyncio.run(ask_many())], list(range(0, 80, 2)))

    def test_follow_goes_on_after_a_timeout(self) -> None:
        def time_out(*_: object) -> None:
            raise TimeoutError("by a signal")

        self.client.publish(self.topic, "a")
        pages = self.client.follow(self.topic)
        next(pages)
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, time_out))
        with self.assertRaises(TimeoutError):
            signal.setitimer(signal.ITIMER_REAL, 0.1)
            next(pages)
        self.client.publish(self.topic, "b")
        self.assertEqual(next(pages).messages[0].text(), "b")

    def test_a_message_that_the_topic_allows_is_published_read_and_worked(self) -> None:
        value = b"x" * 13_000_000  # more than a batch may have, once it is in base64
        self.client.ensure_topic(self.topic, partitions=1, max_message_bytes=14_000_000)
        self.client.ensure_queue(self.topic, "q")
        _, job, last = self.client.publish_many(self.topic, ["a", value, "b"], ids=[1, 2, 3])
        self.assertEqual((job.offset, last.offset), (1, 2))
        self.assertTrue(self.client.publish(self.topic, value, id=2).duplicate)
        self.assertTrue(self.client.read(self.topic, start=1).messages[0].value == value)
        stop = threading.Event()

        def measure(job: Job) -> int:
            if job.offset == 1:
                stop.set()
            return len(job.value)

        self.client.work(self.topic, "q", measure, stop=stop)
        self.assertEqual(self.client.status(self.topic, "q", job).result, "13000000")

    def test_a_value_that_no_topic_allows_is_refused_without_a_copy(self) -> None:
        data = bytes((50 << 20) + 4)
        values = data, memoryview(data).cast("I"), "x" * len(data)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for value in values:
            self.assertRaisesRegex(MillraceError, "^TOO_LARGE", self.client.publish, self.topic, value)
            self.assertRaisesRegex(ValueError, "no topic accepts", PsycopgOutbox().insert, self.topic, value)
            with self.assertRaisesRegex(MillraceError, "^TOO_LARGE"):
                self.client.ensure_schedule(self.topic, "s", value, every=60)
            with self.assertRaisesRegex(BatchError, "1 of 2 messages failed; at index 0: TOO_LARGE"):
                self.client.publish_many(self.topic, [value, "small"])
        results = [Then(Step(data)), values[-1]]
        self.client.ensure_queue(self.topic, "q", start="end")
        jobs = self.client.publish_many(self.topic, [0, 1])
        stop = threading.Event()

        def handle(job: Job) -> object:
            if job.json() == 1:
                stop.set()
            return results[int(job.text())]

        with self.assertLogs("millrace"):
            self.client.work(self.topic, "q", handle, concurrency=1, stop=stop)
        step, result = (self.client.status(self.topic, "q", job) for job in jobs)
        self.assertEqual((step.state, step.attempts, result.state), ("dead", 1, "acked"))
        self.assertIn("TOO_LARGE", str(step.error))
        self.assertIn("TOO_LARGE", str(result.result_error))
        self.assertLess(tracemalloc.get_traced_memory()[1], len(data) // 2)

    def test_a_message_of_a_page_is_like_a_constructed_one(self) -> None:
        contents: list[tuple[bytes, str | bytes | None]]
        contents = [(b"a\r\nb", "k"), (b"\xff", b"\xfe"), (b"", ""), (b"c", None)]
        for value, key in contents:
            self.client.publish(self.topic, value, key=key, priority="high" if key else None)
        messages = self.client.read(self.topic).messages
        self.assertEqual([(m.value, m.key) for m in messages], contents)
        for m in messages:
            self.assertEqual(vars(m), vars(replace(m)))
            self.assertEqual(pickle.loads(pickle.dumps(m)), replace(m))
            self.assertRaises(AttributeError, setattr, m, "value", b"")

    def test_ensure_queue_sets_keeps_and_removes_a_filter(self) -> None:
        for match, expected in ("type=a", "type=a"), (None, "type=a"), ("type=b*", "type=b*"), ("-", None):
            self.client.ensure_queue(self.topic, "q", match=match)
            self.assertEqual(self.client.request("GET", f"/v1/topics/{self.topic}/queues/q").get("match"), expected)

    def test_a_declaration_with_a_revision_is_complete(self) -> None:
        self.client.ensure_queue(self.topic, "q", match="type=a", dead_expired=True)
        with self.assertNoLogs("millrace"):
            self.client.ensure_queue(self.topic, "q", max_attempts=3)
        self.assertEqual(self.client.describe_queue(self.topic, "q").match, "type=a")
        with self.assertLogs("millrace", "WARNING") as logs:
            self.client.ensure_queue(self.topic, "q", max_attempts=3, revision=1)
        self.assertRegex(logs.output[0], "remove or move messages: dead_expired=yes$")
        self.assertIsNone(self.client.describe_queue(self.topic, "q").match)

    def test_an_older_revision_works_and_changes_nothing(self) -> None:
        self.assertEqual(self.client.ensure_queue(self.topic, "q", match="type=a", revision=1), 1)
        self.assertEqual(self.client.ensure_queue(self.topic, "q", match="type=a,b", revision=2), 2)
        self.assertEqual(self.client.ensure_schedule(self.topic, "s", cron="@yearly", revision=2), 2)
        with self.assertLogs("millrace", "WARNING") as logs:
            self.assertEqual(self.client.ensure_queue(self.topic, "q", match="type=a", revision=1), 2)
            self.assertEqual(self.client.ensure_schedule(self.topic, "s", every=1, revision=1), 2)
        self.assertEqual(["revision 2 is in force" in line for line in logs.output], [True, True])
        self.assertRaisesRegex(MillraceError, "from 1", self.client.ensure_queue, self.topic, "q", revision=0)
        job = self.client.publish(self.topic, "new", headers={"type": "b"})
        stop = threading.Event()
        with self.assertRaisesRegex(MillraceError, "give the worker the revision"):
            self.client.work(self.topic, "q", lambda _: stop.set(), match="type=a", stop=stop)
        self.client.work(self.topic, "q", lambda _: stop.set(), match="type=a", revision=1, stop=stop)
        self.assertEqual(self.client.status(self.topic, "q", job).state, "acked")

    def test_a_time_is_a_position_in_any_zone(self) -> None:
        self.client.publish(self.topic, "a")
        hour = timedelta(hours=1)
        for zone in UTC, timezone(9 * hour), timezone(-8 * hour):
            now = datetime.now(zone)
            self.assertEqual(len(self.client.read(self.topic, start=now - hour).messages), 1)
            self.assertEqual(len(self.client.read(self.topic, start=now + hour).messages), 0)
            self.client.ensure_queue(self.topic, "q", start=now + hour)
            self.assertEqual(self.client.rewind_queue(self.topic, "q", now, preview=True).time, now)
        self.assertEqual(len(self.client.read(self.topic, start=-hour).messages), 1)
        default: Any = None
        self.assertEqual(len(self.client.read(self.topic, start=default).messages), 1)

    def test_an_ambiguous_position_is_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "has no time zone"):
            self.client.rewind_queue(self.topic, "q", datetime.now(UTC).replace(tzinfo=None))
        with self.assertRaisesRegex(ValueError, "negate it"):
            self.client.read(self.topic, start=timedelta(hours=1))

    def test_rewind_queue_previews_and_replays(self) -> None:
        self.client.ensure_queue(self.topic, "q")
        first, second = (self.client.publish(self.topic, value) for value in "ab")
        self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/purge")
        for preview, state in (True, "expired"), (False, "ready"):
            rewound = self.client.rewind_queue(self.topic, "q", 1, preview=preview)
            self.assertEqual((rewound.messages, rewound.partitions[0].offset), (1, 1))
            states = [self.client.status(self.topic, "q", job).state for job in (first, second)]
            self.assertEqual(states, ["expired", state])
        for preview, state in (True, "ready"), (False, "expired"):
            self.assertEqual(self.client.withdraw_rewind(self.topic, "q", preview=preview).messages, 1)
            self.assertEqual(self.client.status(self.topic, "q", second).state, state)

    def test_a_new_filter_applies_to_the_backlog(self) -> None:
        self.client.ensure_queue(self.topic, "q")
        unwanted = self.client.publish(self.topic, "unwanted", headers={"type": "b"})
        with self.assertRaisesRegex(MillraceError, r"probably mean type=a\.\*"):
            self.client.ensure_queue(self.topic, "q", match="type=a.>")
        self.client.ensure_queue(self.topic, "q", match="type=a.*")
        self.assertEqual(self.client.wait(self.topic, "q", unwanted, timeout=30).state, "dead")
        self.assertEqual(self.client.filter_backlog(self.topic, "q"), 0)
        info = self.client.describe_queue(self.topic, "q")
        self.assertEqual((info.acked, info.filtered), (0, 0))

    def test_a_handler_sees_the_header_that_the_filter_has_read(self) -> None:
        path = f"/v1/topics/{self.topic}/messages?header=type:a&header=type:b&header=x:1&header=x:2"
        self.client.request("POST", path, {})
        seen: list[object] = []
        stop = threading.Event()

        def handle(job: Job) -> None:
            seen.extend([job.headers["type"], job.headers["x"]])
            stop.set()

        self.client.work(self.topic, "q", handle, match="type=a,c.*", stop=stop)
        self.assertEqual(seen, ["a", "2"])

    def test_uuids_dates_and_decimals(self) -> None:
        id = UUID(int=7)
        self.client.ensure_queue(self.topic, "q")
        value = [id, Decimal("1.10"), date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=UTC)]
        self.client.publish(self.topic, value, key=id, id=id)
        (m,) = self.client.read(self.topic).messages
        self.assertEqual((m.key, m.json()), (str(id), [str(id), "1.10", "2030-01-02", "2030-01-02T00:00:00+00:00"]))
        self.client.publish(self.topic, frozendict({id: 1}), id=42)
        self.assertEqual([self.client.status(self.topic, "q", name).offset for name in (id, 42)], [0, 1])

    def test_durations(self) -> None:
        for duration in 90, 90.0, "1m30s", timedelta(seconds=90):
            self.assertEqual(Snooze(duration).delay, 90)
            self.client.ensure_queue(self.topic, "q", visibility=duration, backoff_min=2.007)
            settings = self.client.request("GET", f"/v1/topics/{self.topic}/queues/q")["settings"]
            self.assertEqual(Snooze(settings["visibility"]).delay, 90)
            self.assertAlmostEqual(Snooze(settings["backoff_min"]).delay, 2.007)
            self.assertIsNotNone(self.client.publish(self.topic, "a", delay=duration).ticket)
        self.assertEqual(self.client.publish(self.topic, "a", delay=timedelta(seconds=-1)).offset, 0)
        self.assertEqual(len(self.client.read(self.topic, wait=-60).messages), 1)
        self.assertRaisesRegex(MillraceError, "negative", self.client.ensure_queue, self.topic, "q", backoff_min=-1)
        for bad in "", "soon", "5 months", float("nan"), float("inf"):
            self.assertRaisesRegex(ValueError, "duration", self.client.publish, self.topic, "a", delay=bad)

    def test_hexadecimal_topic_id(self) -> None:
        self.client.ensure_queue(self.topic, "q")
        job = self.client.publish(self.topic, "a")
        printed = replace(job, topic_id=f"{int(job.topic_id or 0):016x}")
        self.assertEqual(self.client.status(self.topic, "q", printed).topic_id, job.topic_id)

    def test_async_client_on_several_loops(self) -> None:
        client = AsyncClient(os.environ["MILLRACE_URL"])
        self.assertEqual([asyncio.run(client.publish(self.topic, "a")).offset for _ in range(3)], [0, 1, 2])

    def test_gevent(self) -> None:
        program = f"""
from gevent import monkey
monkey.patch_all()
import asyncio, gevent, millrace, threading
client, stop = millrace.Client(), threading.Event()
client.ensure_queue("{self.topic}", "q")
def handler(job):
    assert asyncio._get_running_loop() is None  # Django refuses queries otherwise
    return job.text()
def ask(n):
    return client.wait("{self.topic}", "q", client.publish("{self.topic}", n)).result
worker = gevent.spawn(client.work, "{self.topic}", "q", handler, concurrency=4, stop=stop)
assert [g.get() for g in [gevent.spawn(ask, n) for n in range(50)]] == [str(n) for n in range(50)]
stop.set()
worker.get()
"""
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], stderr=subprocess.STDOUT), b"")

    def test_ensure_changes_only_the_given_settings(self) -> None:
        for queue, escaped in ("eu/a b", "eu%2Fa%20b"), ("..", "%2E%2E"):
            self.client.ensure_queue(self.topic, queue, max_attempts=2, ordered=True, visibility=timedelta(minutes=2))
            self.client.ensure_queue(self.topic, queue, max_attempts=3)
            settings = self.client.request("GET", f"/v1/topics/{self.topic}/queues/{escaped}")["settings"]
            self.assertEqual((settings["max_attempts"], settings["ordered"]), ("3", "yes"))
            self.assertEqual(settings["visibility"], "2m")

    def test_cursor_of_a_deleted_topic_is_refused(self) -> None:
        self.client.publish(self.topic, "old")
        cursor = self.client.read(self.topic).cursor
        self.client.request("DELETE", f"/v1/topics/{self.topic}")
        self.client.publish(self.topic, "new")
        self.assertRaisesRegex(MillraceError, "OUT_OF_RANGE", self.client.read, self.topic, cursor=cursor)

    def test_job_of_a_deleted_topic_is_unknown(self) -> None:
        self.client.ensure_queue(self.topic, "q")
        old = self.client.publish(self.topic, "old")
        seen = self.client.status(self.topic, "q", old)
        self.client.request("DELETE", f"/v1/topics/{self.topic}")
        self.client.ensure_queue(self.topic, "q")
        self.assertEqual(self.client.status(self.topic, "q", self.client.publish(self.topic, "new")).state, "ready")
        self.assertRaisesRegex(MillraceError, "UNKNOWN_JOB", self.client.status, self.topic, "q", old)
        self.assertRaisesRegex(MillraceError, "UNKNOWN_JOB", self.client.wait, self.topic, "q", seen, timeout=30)

    def test_bad_arguments(self) -> None:
        for urls in "", "localhost:7680", "http://a:b@localhost":
            self.assertRaises(ValueError, Client, urls)
        self.assertRaises(ValueError, Client, timeout=0)
        self.assertRaises(TypeError, Client, ssl="ca.pem")
        self.assertRaises(ValueError, Client, token="two\r\nlines")
        self.assertRaises(ValueError, self.client.request, "GET /", "/v1/topics")
        self.assertRaisesRegex(MillraceError, "BAD_NAME", self.client.request, "GET", "/v1/topics/two words\n")
        self.assertRaises(TypeError, self.client.publish_many, self.topic, "text")
        self.assertRaises(ValueError, self.client.publish_many, self.topic, ["a", "b"], ids=["a"])
        self.assertRaises(ValueError, self.client.publish, self.topic, "a", job_timeout=0)
        self.assertRaises(ValueError, self.client.work, self.topic, "q", print, timeout=-1)
        self.assertRaises(TypeError, self.client.work, self.topic, "q", lambda _: (yield))
        self.assertRaises(ValueError, self.client.request, "GET", "v1/topics")
        self.assertRaises(ValueError, self.client.publish, self.topic, float("nan"))
        self.assertRaises(ValueError, self.client.work, self.topic, "q", print, concurrency=0)
        self.assertRaises(TypeError, self.client.work, self.topic, "q", None)
        with self.assertRaises(MillraceError) as raised:
            Client(token="wrong").work(self.topic, "q", print)
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).code, "UNAUTHENTICATED")

    def test_fork(self) -> None:
        program = f"""
import millrace, os
client = millrace.Client()
client.publish("{self.topic}", "before")
client.publish("{self.topic}", "parent" if os.fork() and os.wait() else "child")
"""
        self.assertEqual(subprocess.check_output([sys.executable, "-c", program], stderr=subprocess.STDOUT), b"")
        self.assertEqual([m.text() for m in self.client.read(self.topic).messages], ["before", "child", "parent"])

    def test_unusual_ends_of_handlers(self) -> None:
        ends: list[Any] = [
            {"a": 1},
            object(),
            "x" * (2**20 + 1),
            StopIteration(),
            SystemExit(),
            ValueError("\udc80" * 2_000_000),
        ]
        self.client.ensure_queue(self.topic, "q", max_attempts=1)
        jobs = [self.client.publish(self.topic, i) for i in range(len(ends))]
        stop = threading.Event()

        def handler(job: Job) -> object:
            if job.json() == len(ends) - 1:
                stop.set()
            if isinstance(end := ends[job.json()], BaseException):
                raise end
            return end

        with self.assertLogs("millrace") as logs:
            self.client.work(self.topic, "q", handler, stop=stop)
        self.assertEqual(sum("without its result" in line for line in logs.output), 2)
        statuses = [self.client.wait(self.topic, "q", job) for job in jobs]
        self.assertEqual(
            [(s.state, s.result) for s in statuses[:3]], [("acked", '{"a":1}'), ("acked", None), ("acked", None)]
        )
        self.assertIsNone(statuses[0].result_error)
        self.assertIn("cannot be encoded", statuses[1].result_error or "")
        self.assertIn(f"{2**20 + 1} bytes", statuses[2].result_error or "")
        for status, want in zip(statuses[3:], ["StopIteration", "SystemExit", "ValueError"], strict=True):
            self.assertIn(want, status.error or "")

    def test_worker_does_not_recreate_a_deleted_queue(self) -> None:
        self.client.publish(self.topic, "a")
        with self.assertRaisesRegex(MillraceError, "UNKNOWN_SUBSCRIPTION"):
            self.client.work(
                self.topic, "q", lambda _: self.client.request("DELETE", f"/v1/topics/{self.topic}/queues/q")
            )

    def test_end_of_the_event_loop_uses_no_attempt(self) -> None:
        job = self.client.publish(self.topic, "a")
        started = threading.Barrier(3)

        def plain(job: Job) -> None:
            started.wait()
            job.cancelled.wait()
            raise InterruptedError

        async def coroutine(_: Job) -> None:
            await asyncio.to_thread(started.wait)
            await asyncio.Future()

        async def work(handler: Callable[[Job], object]) -> None:
            async with AsyncClient(os.environ["MILLRACE_URL"]) as client:
                await client.work(self.topic, handler.__name__, handler)

        async def main() -> object:
            workers = [asyncio.create_task(work(handler)) for handler in (plain, coroutine)]
            await asyncio.to_thread(started.wait)
            return workers

        asyncio.run(main())
        for queue in "plain", "coroutine":
            status = self.client.status(self.topic, queue, job)
            self.assertEqual((status.state, status.attempts), ("ready", 0))

    def test_child_of_a_handler_can_be_terminated(self) -> None:
        job = self.client.publish(self.topic, "a")

        def handler(_: Job) -> object:
            child = multiprocessing.get_context("fork").Process(target=signal.raise_signal, args=[signal.SIGTERM])
            child.start()
            child.join()
            os.kill(os.getpid(), signal.SIGTERM)
            return child.exitcode

        self.client.work(self.topic, "q", handler)
        self.assertEqual(self.client.status(self.topic, "q", job).result, str(-signal.SIGTERM))


class Async(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.client = await self.enterAsyncContext(AsyncClient(os.environ["MILLRACE_URL"]))
        self.topic = self._testMethodName
        self.job = await self.client.publish(self.topic, "a")

    async def test_follow_goes_on_after_a_cancelled_wait(self) -> None:
        pages = self.client.follow(self.topic)
        await anext(pages)
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(anext(pages), 0.1)
        await self.client.publish(self.topic, "b")
        self.assertEqual((await anext(pages)).messages[0].text(), "b")
        await pages.aclose()
        self.assertEqual([page async for page in pages], [])

    async def test_closing_sends_what_was_accepted(self) -> None:
        async with AsyncClient() as client:
            tasks = [asyncio.create_task(client.publish(self.topic, number)) for number in range(2500)]
        for task in tasks:  # as asyncio.run does at its end
            task.cancel()
        self.assertEqual(len((await self.client.read(self.topic)).messages), 1 + 2500)

    async def test_a_cancelled_call_does_not_run(self) -> None:
        await self.client.ensure_queue(self.topic, "q", start="end")
        call = asyncio.create_task(self.client.ask(self.topic, "q", "b", timeout="1h"))
        while not self.client._client._session().waiter._streams:
            await asyncio.sleep(0.01)
        call.cancel()
        (question,) = [m for m in (await self.client.read(self.topic)).messages if m.value == b"b"]
        status = await self.client.wait(self.topic, "q", str(question.headers["x-message-id"]), timeout=60)
        self.assertEqual(status.state, "cancelled")

    async def test_workers_of_a_newer_and_an_older_revision(self) -> None:
        async def work(match: str, revision: int) -> None:
            job = await self.client.publish(self.topic, "b", headers={"type": "b"})
            stop = asyncio.Event()

            async def handler(_: Job) -> None:
                stop.set()

            await self.client.work(self.topic, "q", handler, match=match, revision=revision, stop=stop)
            self.assertEqual((await self.client.status(self.topic, "q", job)).state, "acked")

        await self.client.ensure_queue(self.topic, "q", match="type=a", revision=1)
        with self.assertRaisesRegex(MillraceError, "declare revision 2 before it starts"):
            await self.client.work(self.topic, "q", print, match="type=a,b", revision=2)
        await self.client.ensure_queue(self.topic, "q", match="type=a,b", revision=2)
        await work("type=a,b", 2)
        await work("type=a", 1)

    async def test_sigterm_drains_all_workers(self) -> None:
        started = asyncio.Barrier(2)

        async def handler(seconds: float) -> None:
            if await started.wait() == 0:
                signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(seconds)

        before = signal.getsignal(signal.SIGINT)
        await asyncio.gather(
            self.client.work(self.topic, "brief", lambda _: handler(0.1)),
            self.client.work(self.topic, "endless", lambda _: handler(3600), drain_timeout=0.1),
        )
        self.assertIs(signal.getsignal(signal.SIGINT), before)
        for queue, want in ("brief", ("acked", 1)), ("endless", ("ready", 0)):
            status = await self.client.status(self.topic, queue, self.job)
            self.assertEqual((status.state, status.attempts), want)

    async def test_cancelling_a_drain_releases_its_jobs(self) -> None:
        stop = asyncio.Event()

        async def handler(_: Job) -> None:
            stop.set()
            for _turn in range(10):  # of the event loop, in which the drain starts
                await asyncio.sleep(0)
            worker.cancel()
            await asyncio.Future()

        worker = asyncio.create_task(self.client.work(self.topic, "q", handler, stop=stop, drain_timeout=3600))
        with self.assertRaises(asyncio.CancelledError):
            await worker
        status = await self.client.status(self.topic, "q", self.job)
        self.assertEqual((status.state, status.attempts), ("ready", 0))

    async def test_exit_fails_only_the_job(self) -> None:
        stop = asyncio.Event()

        async def handler(_: Job) -> None:
            stop.set()
            sys.exit()

        await self.client.work(self.topic, "q", handler, stop=stop)
        self.assertIn("SystemExit", (await self.client.status(self.topic, "q", self.job)).error or "")

    async def test_hung_job_is_cancelled_with_its_lease(self) -> None:
        async def handler(job: Job) -> None:
            if job.attempt == 1:
                await asyncio.Future()

        await self.client.ensure_queue(self.topic, "q", visibility="500ms", backoff_min="0", max_attempts=0)
        with self.assertRaises(TimeoutError):
            await self.client.wait(self.topic, "q", self.job, timeout=timedelta(milliseconds=10))
        worker = asyncio.create_task(self.client.work(self.topic, "q", handler, extend_for=0.5))
        self.assertEqual((await self.client.wait(self.topic, "q", self.job)).state, "acked")
        worker.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await worker


def load_tests(loader: unittest.TestLoader, tests: unittest.TestSuite, _: object) -> unittest.TestSuite:
    tests.addTests(loader.loadTestsFromNames(["test_admin", "test_emit", "test_sets", "test_transport", "test_worker"]))
    return tests


if __name__ == "__main__":
    unittest.main()
