"""The types and refusals of the methods that manage topics, queues and schedules. test_client.py runs these."""

import asyncio
import os
import ssl
import tempfile
import time
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

from millrace import AsyncClient, Client, MillraceError, NoWorkerError, Redriven, _environment


class Admin(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client())
        self.topic = self._testMethodName
        self.client.ensure_queue(self.topic, "q")

    def lease(self) -> list[str]:
        answer = self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/receive", {"max": 10, "wait": "10s"})
        return [message["receipt"] for message in answer["messages"]]

    def test_a_topic_takes_durations_and_warns_of_a_newer_revision(self) -> None:
        info = self.client.ensure_topic(self.topic, partitions=2, retention=timedelta(days=2), ttl=90, revision=2)
        self.assertEqual((info.partitions, info.settings["retention"], info.settings["ttl"]), (2, "2d", "1m30s"))
        with self.assertLogs("millrace", "WARNING") as logs:
            self.assertEqual(self.client.ensure_topic(self.topic, retention="1h", revision=1), info)
        self.assertIn("newer revision 2", logs.output[0])
        restored = self.client.ensure_topic(self.topic, retention="2d", revision=3, complete=True)
        self.assertEqual((restored.partitions, restored.settings["ttl"]), (2, "0"))
        with self.assertRaisesRegex(MillraceError, "negative"):
            self.client.ensure_topic(self.topic, retention=-1)

    def test_listed_settings_can_be_declared_again(self) -> None:
        self.client.ensure_queue(self.topic, "q", visibility="2m", rate="5/s", revision=2)
        queue: Any = self.client.describe_queue(self.topic, "q").settings
        self.assertEqual(self.client.ensure_queue(self.topic, "copy", **queue), 2)
        self.assertEqual(self.client.describe_queue(self.topic, "copy").settings, queue)
        topic: Any = self.client.ensure_topic(self.topic, retention="30d", revision=3).settings
        self.assertEqual(self.client.ensure_topic(self.topic + ".copy", **topic).settings, topic)

    def test_a_wait_for_a_pause_times_out(self) -> None:
        self.client.publish(self.topic, "running")
        self.lease()
        with self.assertRaises(TimeoutError):
            self.client.pause_queue(self.topic, "q", wait=True, timeout=0.1)
        info = self.client.describe_queue(self.topic, "q")
        self.assertEqual((info.paused, info.leased, info.workers, info.created.tzinfo), (True, 1, 1, UTC))

    def test_purged_jobs_have_their_own_count(self) -> None:
        self.client.publish(self.topic, "unwanted")
        self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/purge", {})
        info = self.client.describe_queue(self.topic, "q")
        self.assertEqual((info.expired, info.purged, info.cancelled), (0, 1, 0))

    def test_a_redrive_selects_letters(self) -> None:
        self.client.publish_many(self.topic, ["apple", "pear"])
        self.client.request("POST", f"/v1/topics/{self.topic}/queues/q/dead", {"receipts": self.lease()})
        while self.client.describe_queue(self.topic, "q").dead < 2:  # a job counts once its letter is written
            time.sleep(0.01)
        tomorrow = datetime.now(UTC) + timedelta(days=1)
        self.assertEqual(self.client.redrive_queue(self.topic, "q", since=tomorrow).selected, 0)
        self.assertEqual(self.client.redrive_queue(self.topic, "q", preview=True), Redriven(2, 0, 0, None))
        self.assertEqual(self.client.redrive_queue(self.topic, "q", contains="pear", until=tomorrow).moved, 1)
        with self.assertRaisesRegex(ValueError, "no time zone"):
            self.client.redrive_queue(self.topic, "q", since=tomorrow.replace(tzinfo=None))
        with self.assertRaisesRegex(ValueError, "limit"):
            self.client.redrive_queue(self.topic, "q", limit=0)

    def test_schedules_have_times_and_revisions(self) -> None:
        self.client.ensure_schedule(self.topic, "a", every=timedelta(hours=36), revision=2)
        self.client.ensure_schedule(self.topic, "b", cron="0 9 * * MON", zone="Europe/Berlin")
        a, b = self.client.list_schedules(self.topic)
        self.assertEqual((a.every, a.cron, a.revision), (timedelta(hours=36), None, 2))
        self.assertEqual((b.every, b.cron, b.next and b.next.weekday()), (None, "0 9 * * MON", 0))
        with self.assertLogs("millrace", "WARNING"):
            self.assertFalse(self.client.delete_schedule(self.topic, "a", revision=1))
        self.assertTrue(self.client.delete_schedule(self.topic, "a", revision=3))
        self.assertFalse(self.client.delete_schedule(self.topic, "a", revision=4))
        self.assertFalse(self.client.delete_schedule(self.topic, "never", revision=2))
        with self.assertLogs("millrace", "WARNING"):
            self.assertEqual(self.client.ensure_schedule(self.topic, "never", cron="@yearly", revision=1), 2)
        self.assertEqual([self.client.delete_schedule(self.topic, "b") for _ in range(2)], [True, False])

    def test_a_schedule_runs_now(self) -> None:
        self.client.ensure_schedule(self.topic, "close", "month", cron="@yearly")
        published = self.client.run_schedule(self.topic, "close")
        (message,) = self.client.read(self.topic).messages
        self.assertEqual((message.partition, message.offset), (published.partition, published.offset))
        self.assertIn("x-cron-time", message.headers)
        self.assertEqual(published.topic_id, self.client.publish(self.topic, "x").topic_id)
        with self.assertRaisesRegex(MillraceError, "UNKNOWN_CRON"):
            self.client.run_schedule(self.topic, "missing")

    def test_all_pages_of_schedules_are_listed(self) -> None:
        names = [f"s{i:03}" for i in range(101)]
        for name in names:
            self.client.ensure_schedule(self.topic, name, cron="@yearly")
        self.assertEqual([schedule.name for schedule in self.client.list_schedules(self.topic)], names)

    def test_the_async_client_has_the_methods(self) -> None:
        async def run() -> None:
            async with AsyncClient() as client:
                self.assertEqual((await client.ensure_topic(self.topic, partitions=2)).partitions, 2)
                await client.pause_queue(self.topic, "q", wait=True)
                self.assertTrue((await client.describe_queue(self.topic, "q")).paused)
                await client.resume_queue(self.topic, "q")
                self.assertEqual((await client.redrive_queue(self.topic, "q")).moved, 0)
                self.assertEqual(await client.list_schedules(self.topic), [])
                self.assertFalse(await client.delete_schedule(self.topic, "missing"))
                with self.assertRaises(NoWorkerError):
                    await client.wait(self.topic, "q", await client.publish(self.topic, "?"), require_worker=True)

        asyncio.run(run())


class LoginFiles(unittest.TestCase):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "secret")
        self.file.write_text("first\n")

    def login(self, url: str, **variables: str) -> _environment.Authorization:
        with mock.patch.dict(os.environ, variables, clear=True):
            return _environment.resolve(url, None, None).authorization

    def test_a_renewed_token_is_used(self) -> None:
        login = self.login("http://127.0.0.1", MILLRACE_TOKEN_FILE=str(self.file))
        self.enterContext(mock.patch.object(_environment, "REREAD_AFTER", 0))
        self.file.write_text("")
        self.assertEqual(login(), "Bearer first")
        self.file.write_text("second")
        self.assertEqual(login(), "Bearer second")

    def test_no_secret_leaves_the_machine_without_tls(self) -> None:
        file = str(self.file)
        logins = [
            {"MILLRACE_TOKEN": "first"},
            {"MILLRACE_TOKEN_FILE": file},
            {"MILLRACE_USER": "u", "MILLRACE_PASSWORD_FILE": file},
        ]
        for login in logins:
            for urls in "http://a.test", "HTTP://192.0.2.1", "https://b.test,http://a.test", "http://localhost.test":
                with self.assertRaisesRegex(ValueError, "in clear text"):
                    self.login(urls, MILLRACE_INSECURE_LOGIN="off", **login)
                self.assertTrue(self.login(urls, MILLRACE_INSECURE_LOGIN="on", **login)())
            self.assertTrue(self.login("https://a.test http://localhost http://127.0.0.2 http://[::1]:1", **login)())
        self.assertEqual(self.login("http://a.test")(), "")

    def test_a_given_token_needs_an_https_url(self) -> None:
        self.enterContext(mock.patch.dict(os.environ, clear=True))
        for kind in Client, AsyncClient:
            for context in None, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT):
                with self.assertRaisesRegex(ValueError, "a.test in clear text"):
                    kind("http://a.test", token="given", ssl=context)

    def test_a_login_file_that_ssl_turns_off_is_reported(self) -> None:
        self.enterContext(mock.patch.dict(os.environ, {"MILLRACE_TOKEN_FILE": str(self.file)}, clear=True))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        with self.assertLogs("millrace", "WARNING") as logs:
            self.assertEqual(_environment.resolve("https://a.test", None, context).authorization(), "")
        self.assertIn("MILLRACE_TOKEN_FILE is ignored", logs.output[0])
        with self.assertNoLogs("millrace"):
            _environment.resolve("https://a.test", "given", context)

    def test_addresses_are_separated_by_commas_or_spaces(self) -> None:
        for urls in ("http://a,http://b,", " http://a , http://b\r\n", "http://a http://b", ",http://a,,http://b"):
            self.assertEqual(_environment.resolve(urls, "", None).urls, ["http://a", "http://b"])
        with self.assertRaisesRegex(ValueError, "each URL"):
            Client(" , ")
