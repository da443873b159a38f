"""The asyncio client."""

import asyncio
import contextlib
import json
import os
import re
import socket
import sys
import time
from collections.abc import AsyncGenerator, Mapping, Sequence
from datetime import timedelta
from ssl import SSLContext
from typing import Any, Literal, Self

from ._errors import MillraceError, UnknownOutcomeError, unknown_outcome
from ._http import Request, Response, Transport, log, topic_path
from ._types import (
    Duration,
    Fields,
    Message,
    Page,
    Priority,
    Published,
    Status,
    encode_content,
    encode_duration,
    seconds,
)
from ._worker import Handler, Worker, stop_on_signal

LONG_POLL = 20
UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}


class AsyncClient:
    """A client for one event loop. `urls` and `token` default to MILLRACE_URL and MILLRACE_TOKEN."""

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        ssl: SSLContext | None = None,
        timeout: Duration = 30,
    ) -> None:
        if urls is None:
            urls = os.environ.get("MILLRACE_URL", "http://127.0.0.1:7680")
        if token is None:
            token = os.environ.get("MILLRACE_TOKEN")
        self._http = Transport(urls, token, ssl, seconds(timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._http.close()

    async def publish(
        self,
        topic: str,
        value: object,
        *,
        key: str | bytes | None = None,
        id: str | None = None,
        delay: Duration | None = None,
        priority: Priority | None = None,
        ttl: Duration | None = None,
        headers: Mapping[str, str | bytes] | None = None,
    ) -> Published:
        """Stores a message once, or raises UnknownOutcomeError. Only one with an `id` is resent after a lost answer."""
        line = {**encode_content(value, key, headers), "id": id}
        query = {"delay": encode_duration(delay), "ttl": encode_duration(ttl), "priority": priority}
        request = Request("POST", topic_path(topic, "messages"), line, query, "application/x-ndjson")
        began = time.monotonic()
        try:
            response = await self._http.send(request, idempotent=False)
        except UnknownOutcomeError as error:
            if id is None:
                raise
            response = await self._republish(topic, request, began, error)
        body = response.json()
        r = body["results"][0]
        return Published(
            r["partition"],
            r.get("offset"),
            r.get("ticket"),
            body.get("topic_id"),
            r.get("duplicate", False),
            r.get("cancelled", False),
        )

    async def _republish(self, topic: str, request: Request, began: float, first: MillraceError) -> Response:
        """Repeats a publish that may be stored, as long as the topic remembers its ID."""
        try:
            setting = (await self.request("GET", topic_path(topic)))["settings"]["id_window"]
            window = sum(int(n) * UNITS[unit] for n, unit in re.findall(r"(\d+)(ms|[smhdw])", setting))
            left = (began + window - time.monotonic()) / 2  # the other half is for the last try to arrive
            if left > 0:
                return await self._http.send(request, timeout=min(left, self._http.timeout))
        except MillraceError as error:
            if error.code == "ID_CONFLICT":
                raise
            raise unknown_outcome(f"{first.detail}; then {error}") from error
        raise unknown_outcome(f"{first.detail}; not repeated, because id_window is {setting}")

    async def ensure_queue(
        self,
        /,
        topic: str,
        queue: str,
        *,
        start: str = "start",
        dead_letter: str | None = None,
        **settings: str | int | bool | timedelta,
    ) -> None:
        """Creates the queue, or changes the given settings, such as visibility="2m" or max_attempts=10."""
        encoded = {name: encode_duration(v) if isinstance(v, timedelta) else v for name, v in settings.items()}
        body = {"settings": encoded, "dead_letter": dead_letter}
        try:
            await self._http.send(
                Request("POST", topic_path(topic, "queues"), {**body, "name": queue, "from": start, "if_missing": True})
            )
        except MillraceError as error:
            if error.code != "EXISTS":
                raise
            await self._http.send(Request("PATCH", topic_path(topic, "queues", queue), body))

    async def ensure_schedule(
        self,
        topic: str,
        name: str,
        value: object = b"",
        *,
        cron: str | None = None,
        zone: str | None = None,
        every: Duration | None = None,
        missed: Literal["latest", "all", "skip"] | None = None,
        key: str | bytes | None = None,
        priority: Priority | None = None,
        headers: Mapping[str, str | bytes] | None = None,
    ) -> None:
        """Creates or updates a recurring message of an existing topic. Give either `cron` or `every`."""
        body = {"cron": cron, "zone": zone, "every": encode_duration(every), "missed": missed, "priority": priority}
        await self.request("PUT", topic_path(topic, "cron", name), {**body, **encode_content(value, key, headers)})

    async def read(
        self, topic: str, *, cursor: str | None = None, start: str = "start", limit: int = 100, wait: Duration = 0
    ) -> Page:
        """Returns the messages after `cursor`, or without one, from `start`."""
        query = {"cursor": cursor or None, "from": start, "limit": limit, "wait": encode_duration(wait)}
        r = await self._http.send(Request("GET", topic_path(topic, "messages"), query=query, wait=seconds(wait)))
        return Page(
            [Message._decode(json.loads(line)) for line in r.body.splitlines()],
            r.headers["Millrace-Cursor"] + r.headers.get("Millrace-Cursor-Suffix", ""),
            r.headers.get("Millrace-More") == "true",
        )

    async def follow(
        self, topic: str, *, cursor: str | None = None, start: str = "start", limit: int = 100
    ) -> AsyncGenerator[Page, None]:
        """Yields pages of messages as they arrive, and outlasts outages."""
        while True:
            try:
                # The first read does not wait: repeating it would move a start such as "end".
                page = await self.read(topic, cursor=cursor, start=start, limit=limit, wait=LONG_POLL if cursor else 0)
            except MillraceError as error:
                await _pause_or_raise(error)
                continue
            cursor = page.cursor
            if page.messages:
                yield page

    async def status(self, topic: str, queue: str, job: Published | Status | str) -> Status:
        """Returns the status of a job, which is given by its position or its ID."""
        return await self._status(topic, queue, job, 0)

    async def wait(
        self, topic: str, queue: str, job: Published | Status | str, *, timeout: Duration | None = None
    ) -> Status:
        """Returns the status once the job has ended, successfully or not, or raises TimeoutError."""
        id = job if isinstance(job, str) else None
        async with asyncio.timeout(None if timeout is None else seconds(timeout)):
            while True:
                try:
                    # Resolve the job at once: during the wait, the topic may forget an ID or be replaced.
                    resolved = not isinstance(job, str) and job.topic_id
                    job = await self._status(topic, queue, job, LONG_POLL if resolved else 0, id)
                    if job.ended:
                        return job
                except MillraceError as error:
                    await _pause_or_raise(error)

    async def _status(
        self, topic: str, queue: str, job: Published | Status | str, wait: float, id: str | None = None
    ) -> Status:
        """`id` chooses among the messages that share a ticket."""
        query: dict[str, object] = {"wait": encode_duration(wait)}
        if isinstance(job, str):
            query.update(id=job)
        else:
            query.update(partition=job.partition, offset=job.offset, topic_id=job.topic_id)
            if job.offset is None:
                query.update(ticket=job.ticket, id=id)
        request = Request("GET", topic_path(topic, "queues", queue, "job"), query=query, wait=wait)
        return Status._decode((await self._http.send(request)).json())

    async def work(
        self,
        topic: str,
        queue: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        drain_timeout: Duration = 30,
        extend_for: Duration = 600,
        create: bool = True,
        name: str | None = None,
        stop: asyncio.Event | None = None,
    ) -> None:
        """Runs jobs until `stop` is set, or without it until SIGTERM or SIGINT, and then drains."""
        if not callable(handler):
            raise TypeError("the handler must be a function")
        if concurrency < 1 or seconds(drain_timeout) < 0 or seconds(extend_for) < 0:
            raise ValueError("concurrency must be positive, and drain_timeout and extend_for must not be negative")
        name = name or f"{os.path.basename(sys.argv[0])[:30]}@{socket.gethostname()[:64]}:{os.getpid()}"
        path = topic_path(topic, "queues", queue)
        worker = Worker(
            self._http, path, handler, concurrency, name, create, seconds(extend_for), seconds(drain_timeout)
        )
        with contextlib.nullcontext(stop) if stop else stop_on_signal() as event:
            await worker.run(event)

    async def request(
        self, method: Literal["GET", "POST", "PUT", "PATCH", "DELETE"], path: str, body: Fields | None = None
    ) -> Any:
        """Calls any JSON route, such as /v1/topics. Only GET and PUT are repeated after a lost answer."""
        if not path.startswith("/"):
            raise ValueError("the path must start with /")
        return (await self._http.send(Request(method, path, body), idempotent=method in ("GET", "PUT"))).json()


async def _pause_or_raise(error: MillraceError) -> None:
    if not error.retriable:
        raise error
    log.warning("retrying: %s", error)
    await asyncio.sleep(1)
