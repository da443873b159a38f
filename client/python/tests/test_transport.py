"""Connections, batches, waits and retries."""

import asyncio
import json
import os
import pickle
import signal
import socket
import ssl
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from unittest import mock
from uuid import UUID

from proxy import Exchange, Gate, Proxy, refuse

from millrace import AsyncClient, BatchError, Client, MillraceError, Outgoing, Published, UnknownOutcomeError
from millrace._connection import Connection, Response, connect
from millrace._http import Node, Request, Transport, suggests_overload
from millrace._publisher import MAX_BYTES, MAX_LINES, Call, Publisher
from millrace._types import decode


class Case(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.topic = f"{type(self).__name__}-{self._testMethodName}"
        self.proxy = self.enterContext(Proxy())
        self.direct = self.enterContext(Client(os.environ["MILLRACE_URL"]))
        self.client = self.enterContext(Client(self.proxy.url))

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)  # it records a stack for each future
        self.aclient = await self.enterAsyncContext(AsyncClient(self.proxy.url))

    def stored(self) -> list[str]:
        return [m.text() for m in self.direct.read(self.topic, limit=10_000).messages]


class KeyOrder(unittest.TestCase):
    def stored(self, first: list[Outgoing], later: list[Outgoing], refused: int) -> list[object]:
        """Publishes `later` during the first request of `first`. The broker refuses that many requests."""
        now = 0.0
        publisher = Publisher(Transport(["http://a.test"], lambda: "", None, 30))
        stored: list[object] = []

        def send(_transport: object, _topic: str, lines: list[bytes], _handler: str) -> list[object]:
            nonlocal refused
            while later:
                publisher._join(Call.of_one("t", later.pop(0)))
            refused -= 1
            if refused >= 0:
                return [MillraceError("THROTTLED", "full", 429)] * len(lines)
            stored.extend(decode(json.loads(line), "value") for line in lines)
            return [Published(0)] * len(lines)

        with mock.patch("time.monotonic", lambda: now), mock.patch("millrace._publisher.send_batch", send):
            topic = publisher._join(Call.of_many("t", first))
            assert topic
            topic.sender = 0
            while topic.ready or topic.paused:
                now = now if topic.ready else topic.resume_at
                publisher._step(topic, alone=False)
        return stored

    def test_only_another_key_overtakes_a_retry(self) -> None:
        stored = self.stored([Outgoing("1", key="a")], [Outgoing("2", key=b"a"), Outgoing("other", key="b")], 1)
        self.assertEqual(stored, [b"other", b"1", b"2"])

    def test_only_another_key_overtakes_a_long_list(self) -> None:
        first = [Outgoing("early", key="a")] * (MAX_LINES + 1)
        self.assertEqual(self.stored(first, [Outgoing("late", key="a")], 0)[-1], b"late")
        self.assertEqual(self.stored(first, [Outgoing("late", key="b")], 0)[-1], b"early")


class SlowLink(unittest.TestCase):
    def test_calls_wait_for_their_turn_while_others_are_stored(self) -> None:
        now = 0.0
        publisher = Publisher(Transport(["http://a.test"], lambda: "", None, 30))
        stored = Published.__new__(Published)

        def send(_topic: str, batch: list[object]) -> list[Published]:
            nonlocal now
            now += 20
            return [stored] * len(batch)

        calls = [Call("t", [bytes(MAX_BYTES)], [False]) for _ in range(4)]
        with mock.patch("time.monotonic", lambda: now), mock.patch.object(publisher, "_attempt", send):
            topic = publisher._join(calls[0])
            assert topic
            topic.sender = 0
            for call in calls[1:]:
                publisher._join(call)
            while topic.ready:
                publisher._step(topic, alone=False)
        self.assertTrue(all(call.results[0] is stored for call in calls))

    def test_a_large_request_has_time_for_its_upload(self) -> None:
        def after_20s(_node: Node, _data: bytes, on_silence: Callable[[float], None], _on_line: object) -> Response:
            on_silence(20)
            return Response()

        transport = Transport(["http://a.test"], lambda: "", None, 30)
        with mock.patch.object(transport, "_transfer", after_20s):
            transport.exchange(Request("POST", "/v1/x", {"value": "x" * MAX_BYTES}))
            with self.assertRaises(TimeoutError):
                transport.exchange(Request("POST", "/v1/x", {"value": "x"}))


class LongCalls(Case):
    async def test_nothing_is_sent_if_taking_a_late_value_fails(self) -> None:
        def values() -> Iterator[int]:
            yield from range(25_000)
            raise OSError("of the generator")

        self.assertRaisesRegex(OSError, "of the generator", self.client.publish_many, self.topic, values())
        with self.assertRaisesRegex(OSError, "of the generator"):
            await self.aclient.publish_many(self.topic, values())
        with self.assertRaises(ValueError):
            self.client.publish_many(self.topic, range(25_000), ids=iter(range(24_999)))
        self.assertEqual(self.proxy.requests["batch"], [])

    async def test_values_may_change_meanwhile(self) -> None:
        last = bytearray(b"a")
        values = [b""] * 10_000 + [last]
        call = asyncio.create_task(self.aclient.publish_many(self.topic, values))
        await asyncio.sleep(0)
        last[:] = b"b"
        values.clear()
        await call
        self.assertEqual([m.value for m in self.direct.read(self.topic, start=10_000).messages], [b"a"])

    def test_failures_keep_their_index(self) -> None:
        with self.assertRaises(BatchError) as raised:
            self.client.publish_many(self.topic, [object(), object(), "a", object(), "b"])
        results = [r.code if isinstance(r, MillraceError) else r.offset for r in raised.exception.results]
        self.assertEqual(results, ["BAD_REQUEST", "BAD_REQUEST", 0, "BAD_REQUEST", 1])


class WrongPort(unittest.TestCase):
    def test_another_protocol_names_the_http_port(self) -> None:
        with self.assertRaisesRegex(ConnectionError, "not HTTP.*7680"):
            Response().feed(bytes(32))


class Overload(unittest.TestCase):
    def test_handshake_without_an_answer_names_overload_and_is_retried(self) -> None:
        for cause in TimeoutError("timed out"), ssl.SSLEOFError(), ConnectionResetError():
            tls = mock.Mock(ssl.SSLContext, wrap_socket=mock.Mock(side_effect=cause))
            transport = Transport(["https://a.test"], lambda: "", tls, 30)
            with mock.patch("socket.create_connection"), self.assertRaisesRegex(MillraceError, "overloaded") as raised:
                transport.send_once(Request("GET", "/v1/me"))
            self.assertTrue(suggests_overload(raised.exception))
            self.assertTrue(transport.worth_retrying(raised.exception))

    def test_refused_worker_pauses_until_it_is_stopped(self) -> None:
        stop = threading.Event()

        def throttle(_: Request) -> None:
            threading.Timer(0.2, stop.set).start()
            raise MillraceError("THROTTLED", "overloaded", 429)

        self.enterContext(mock.patch("millrace._worker.OVERLOAD_BACKOFF", 1e6))
        with mock.patch.object(Transport, "send_once", side_effect=throttle) as send, self.assertLogs("millrace"):
            Client("http://a.test", token="").work("t", "q", print, stop=stop)
        self.assertEqual([call.args[0].path.rpartition("/")[2] for call in send.call_args_list], ["receive", "leave"])


class Requests(Case):
    async def test_burst_is_joined_on_one_connection(self) -> None:
        gate = Gate()
        self.proxy.faults["batch"] = [gate]
        first = asyncio.create_task(self.aclient.publish(self.topic, "first"))
        await asyncio.to_thread(gate.reached.wait)
        cancelled = asyncio.create_task(self.aclient.publish(self.topic, "cancelled"))
        burst = asyncio.gather(*(self.aclient.publish(self.topic, n, id=n) for n in range(500)))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        gate.open.set()
        self.assertEqual([p.offset for p in [await first, *await burst]], list(range(501)))
        self.assertEqual((len(self.proxy.requests["batch"]), len(self.proxy.connections)), (2, 1))

    async def test_a_stream_takes_one_request_and_one_parse_for_thousands(self) -> None:
        self.direct.publish_many(self.topic, range(3000))
        async with AsyncClient(os.environ["MILLRACE_URL"]) as client:
            with mock.patch("json.loads", wraps=json.loads) as loads:
                pages = [self.direct.read(self.topic), next(self.direct.follow(self.topic))]
                pages += [await client.read(self.topic), await anext(client.follow(self.topic))]
        self.assertEqual([len(page.messages) for page in pages], [3000] * 4)
        self.assertEqual(loads.call_count, 4)

    def test_error_describes_only_its_message(self) -> None:
        with self.assertRaises(BatchError) as raised:
            self.client.publish_many(self.topic, [1, Outgoing(1, id=""), 2])
        self.assertNotRegex(str(raised.exception.results[1]), "line 1|nothing was stored")
        self.assertEqual(self.stored(), ["1", "2"])

    def test_dictionary_keys_become_text(self) -> None:
        key = UUID(int=1)
        self.client.publish(self.topic, [{key: {date(2026, 1, 2): 1}}])
        self.assertRaisesRegex(TypeError, "same text", self.client.publish, self.topic, {key: 1, str(key): 2})
        self.assertEqual(self.stored(), [f'[{{"{key}":{{"2026-01-02":1}}}}]'])

    def test_date_is_no_delay(self) -> None:
        self.assertRaisesRegex(TypeError, "not a duration", self.client.publish, self.topic, 1, delay=date(2026, 1, 2))

    def test_each_message_has_its_own_outcome(self) -> None:
        self.direct.request("POST", "/v1/topics", {"name": self.topic, "settings": {"max_message_bytes": "1KiB"}})
        values = ["a", "x" * 2000, "b", object(), "z", Outgoing("later", delay="1h"), "c"]
        with self.assertRaises(BatchError) as raised:
            self.client.publish_many(self.topic, values, ids=[1, 2, 3, 4, 1, 5, 6])
        results = pickle.loads(pickle.dumps(raised.exception)).results
        self.assertEqual(
            [r.code if isinstance(r, MillraceError) else r.offset for r in results],
            [0, "TOO_LARGE", 1, "BAD_REQUEST", "ID_CONFLICT", None, 2],
        )
        self.assertFalse(raised.exception.retriable)
        self.assertEqual(self.client.publish_many(self.topic, []), [])

    def test_long_list_keeps_its_order_through_faults(self) -> None:
        self.proxy.faults["batch"] = [refuse(503, "NOT_LEADER"), Exchange.lose_answer, refuse(413, "TOO_LARGE")]
        published = self.client.publish_many(self.topic, range(4500), ids=range(4500))
        self.assertEqual([p.offset for p in published], list(range(4500)))
        self.assertEqual(self.stored(), [str(n) for n in range(4500)])

    def test_large_messages_are_sent_once_in_bounded_requests(self) -> None:
        self.client.publish_many(self.topic, [b"x" * 250_000] * 6, ids=range(6))
        sizes = [len(body) for bodies in self.proxy.requests.values() for body in bodies if body]
        self.assertEqual(len(sizes), 3)
        self.assertLess(max(sizes), 1 << 20)

    def test_keyless_messages_spread(self) -> None:
        self.direct.request("POST", "/v1/topics", {"name": self.topic, "settings": {"partitions": 4}})
        self.assertEqual({p.partition for p in self.client.publish_many(self.topic, range(64))}, {0, 1, 2, 3})

    def test_refusal_after_a_lost_answer_is_unknown(self) -> None:
        self.proxy.faults["batch"] = [Exchange.lose_answer, refuse(503, "NO_QUORUM"), refuse(403, "DENIED")]
        self.assertRaisesRegex(UnknownOutcomeError, "DENIED", self.client.publish, self.topic, "a", id="a")
        self.proxy.faults["daily"] = [Exchange.lose_answer, refuse(403, "DENIED")]
        self.assertRaises(UnknownOutcomeError, self.client.ensure_schedule, self.topic, "daily", every="1d")

    def test_late_first_attempt_undoes_no_newer_change(self) -> None:
        late: list[Exchange] = []

        def keep(exchange: Exchange) -> None:
            exchange.close_connection = True
            late.append(exchange)

        self.direct.publish(self.topic, "a")
        self.proxy.faults["daily"] = [keep]
        self.client.ensure_schedule(self.topic, "daily", every="1d")
        path = f"/v1/topics/{self.topic}/cron/daily"
        self.direct.request("DELETE", path)
        late[0].forward()
        self.assertRaisesRegex(MillraceError, "UNKNOWN_CRON", self.direct.request, "GET", path)

    async def test_waits_share_connections_and_fail_alone(self) -> None:
        self.direct.ensure_queue(self.topic, "q")
        jobs = self.direct.publish_many(self.topic, range(100))
        waits = asyncio.gather(*(self.aclient.wait(self.topic, "q", job) for job in jobs))
        bad = [self.aclient.wait(self.topic, "q", job) for job in (Published(-1, 0), "unknown")]
        errors = await asyncio.gather(*bad, return_exceptions=True)
        self.assertEqual([getattr(error, "code", error) for error in errors], ["BAD_REQUEST", "UNKNOWN_JOB"])
        worker = asyncio.create_task(self.aclient.work(self.topic, "q", lambda job: job.text(), concurrency=10))
        self.assertEqual([status.result for status in await waits], [str(n) for n in range(100)])
        self.assertLess(len(self.proxy.connections), 50)
        worker.cancel()
        await asyncio.wait([worker])


class Faults(Case):
    def test_pool_is_bounded(self) -> None:
        gate = Gate()
        self.proxy.usually = gate
        with ThreadPoolExecutor(40) as threads:
            calls = [threads.submit(self.client.request, "GET", "/v1/me") for _ in range(40)]
            while len(self.proxy.requests["me"]) < 16:
                time.sleep(0.01)
            gate.open.set()
        self.assertTrue(all(call.result() for call in calls))
        self.assertEqual(len(self.proxy.connections), 16)

    async def test_new_wait_replaces_a_stream(self) -> None:
        self.direct.ensure_queue(self.topic, "q")
        self.proxy.faults["wait"] = [Exchange.hang] * 4
        waits = []
        for job in self.direct.publish_many(self.topic, range(4)):
            waits.append(asyncio.create_task(self.aclient.wait(self.topic, "q", job)))
            while len(self.proxy.requests["wait"]) < len(waits):
                await asyncio.sleep(0.01)
        self.assertEqual([body.count(b'"offset"') for body in self.proxy.requests["wait"]], [1, 1, 1, 2])

    def test_wait_that_polls_follows_a_moved_job(self) -> None:
        """A broker follows a job only for a request that may wait."""

        def broker(exchange: Exchange) -> None:
            job = {"topic": "t", "topic_id": "1", "queue": "q", "partition": 0, "attempts": 1, "ended": True}
            if exchange.route == "wait":
                exchange.answer(400, {"code": "BAD_REQUEST", "detail": "another job is malformed"})
            elif "wait=0s" in exchange.path:
                exchange.answer(200, {**job, "offset": 0, **moved})
            else:
                exchange.answer(200, {**job, "offset": 1, "state": "acked"})

        self.proxy.usually = broker
        moves: list[dict[str, object]] = [{"state": "dead"}, {"state": "expired", "superseded_by": 1}]
        for moved in moves:
            self.assertEqual(self.client.wait("t", "q", "id").state, "acked", moved)

    def test_closed_idle_connection_is_not_used(self) -> None:
        self.client.publish(self.topic, "a")
        self.proxy.connections[0].connection.shutdown(socket.SHUT_RDWR)
        self.assertEqual(self.client.publish(self.topic, "b").offset, 1)

    def test_answer_that_came_while_the_process_was_blocked(self) -> None:
        peer = mock.Mock(send=len)
        answer = [b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.0 200 OK\r\n\r\nbody", b""]
        peer.recv.side_effect = [TimeoutError("timed out"), TimeoutError("The read operation timed out"), *answer]
        silences: list[float] = []
        with mock.patch("millrace._connection.time") as clock:
            clock.monotonic.side_effect = range(0, 6000, 60)
            response = Connection(peer).exchange(b"request", silences.append)
        self.assertEqual((response.body, response.keep_alive, silences), (b"body", False, [0.25, 2.25]))

    def test_truncated_answer_is_unknown(self) -> None:
        def truncate(exchange: Exchange) -> None:
            exchange.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
            exchange.close_connection = True

        self.proxy.faults["topics"] = [truncate]
        self.assertRaises(UnknownOutcomeError, self.client.request, "POST", "/v1/topics")

    def test_tls_failure_is_not_retried(self) -> None:
        client = Client(os.environ["MILLRACE_URL"].replace("http:", "https:"))
        with self.assertNoLogs("millrace"):
            self.assertRaisesRegex(MillraceError, "^UNAVAILABLE.*SSL", client.publish, self.topic, "a")
            self.assertRaisesRegex(MillraceError, "^UNAVAILABLE.*SSL", client.request, "GET", "/v1/me")

    def test_headers(self) -> None:
        for authority, host in ("[::1]:7680", "[::1]:7680"), ("bücher:1", "xn--bcher-kva:1"), ("a.test.:443", "a.test"):
            head = Node(f"https://{authority}", lambda: "").encode(Request("GET", "/")).decode().splitlines()
            self.assertLessEqual({f"Host: {host}", "Accept-Encoding: identity"}, set(head))

    def test_addresses_are_tried_briefly_first_and_verified_without_the_final_dot(self) -> None:
        tls = mock.Mock()
        with mock.patch("socket.create_connection", side_effect=[TimeoutError("timed out"), mock.Mock()]) as create:
            connect("a.test.", 443, tls, 3)
        self.assertEqual([call.args[1] for call in create.call_args_list], [0.25, 2.75])
        tls.wrap_socket.assert_called_once_with(mock.ANY, server_hostname="a.test")

    def test_timeout_from_a_signal_handler_ends_a_call(self) -> None:
        def interrupt(exchange: Exchange) -> None:
            os.kill(os.getpid(), signal.SIGUSR1)
            exchange.hang()

        on_signal = mock.Mock(side_effect=TimeoutError("too slow"))
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, on_signal))
        self.proxy.faults["batch"] = [interrupt]
        self.assertRaisesRegex(TimeoutError, "too slow", self.client.publish, self.topic, "a", id="a")

    def test_interrupted_hand_over_does_not_block_the_topic(self) -> None:
        def interrupt(*_: object) -> None:
            patch.stop()
            raise KeyboardInterrupt

        patch = mock.patch.object(Publisher, "_hand_over", interrupt)
        patch.start()
        self.assertRaises(KeyboardInterrupt, self.client.publish, self.topic, "a")
        other = threading.Thread(target=self.client.publish, args=[self.topic, "b"], daemon=True)
        other.start()
        other.join(60)
        self.assertEqual(self.stored(), ["a", "b"])

    def test_frozen_node_is_left(self) -> None:
        self.proxy.usually = Exchange.hang
        client = Client([self.proxy.url, os.environ["MILLRACE_URL"]])
        self.assertRaisesRegex(UnknownOutcomeError, "another node answers", client.publish, self.topic, "a")
        self.assertEqual(client.publish(self.topic, "b").offset, 0)

    async def test_refused_message_does_not_hold_up_others(self) -> None:
        full = {"ok": False, "error": {"status": 429, "code": "THROTTLED", "detail": "full"}}
        tried = threading.Event()

        def throttle(exchange: Exchange) -> None:
            lines = exchange.body.splitlines()
            results = [full if b'"full"' in line else {"ok": True, "partition": 1, "offset": 0} for line in lines]
            exchange.answer(207, {"results": results})
            tried.set()

        self.proxy.usually = throttle
        refused = asyncio.create_task(self.aclient.publish(self.topic, "a", id="full"))
        await asyncio.to_thread(tried.wait)
        await self.aclient.publish(self.topic, "b")
        self.assertTrue(refused.cancel())

    async def test_cancelling_a_call_closes_its_connection(self) -> None:
        closed = threading.Event()
        loop = asyncio.get_running_loop()

        def cancel(exchange: Exchange) -> None:
            loop.call_soon_threadsafe(read.cancel)
            exchange.hang()
            closed.set()

        self.proxy.usually = cancel
        read = asyncio.create_task(self.aclient.read(self.topic, wait="5m"))
        self.assertTrue(await asyncio.to_thread(closed.wait, 60))

    def test_signal_handler_publishes_and_interrupts_a_publish(self) -> None:
        def on_signal(*_: object) -> None:
            self.client.publish(self.topic, "from the handler")
            raise KeyboardInterrupt

        def interrupt(exchange: Exchange) -> None:
            os.kill(os.getpid(), signal.SIGUSR1)
            exchange.hang()

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, on_signal))
        self.proxy.faults["batch"] = [interrupt]
        self.assertRaises(KeyboardInterrupt, self.client.publish, self.topic, "interrupted")
        self.client.publish(self.topic, "next")
        self.assertEqual(self.stored(), ["from the handler", "next"])
