"""Requests with failover and backoff."""

import asyncio
import json
import logging
import random
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ssl import SSLContext
from typing import Any
from urllib.parse import quote, urlencode

import aiohttp
from yarl import URL

from ._errors import MillraceError, UnknownOutcomeError, unknown_outcome
from ._types import Fields

log = logging.getLogger("millrace")

ANSWER_TIMEOUT = 12.0  # seconds after which a node counts as hung; an election takes fewer
CONNECT_TIMEOUT = 3.0


def topic_path(*names: str) -> str:
    return "/v1/topics/" + "/".join(quote(name, safe="").replace(".", "%2E") for name in names)


def backoff() -> Iterator[float]:
    pause = 0.05
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, 2)


@dataclass(frozen=True)
class Request:
    """Fields of the body and the query that are None are left out."""

    method: str
    path: str
    body: Fields | None = None
    query: Fields = field(default_factory=dict)
    content_type: str = "application/json"
    wait: float = 0  # seconds for which the broker may hold it


@dataclass(frozen=True)
class Response:
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body) if self.body else None


def _present(fields: Fields) -> Fields:
    return {name: value for name, value in fields.items() if value is not None}


def _refusal(status: int, body: bytes) -> MillraceError:
    try:
        problem = json.loads(body)
        error = MillraceError(
            problem["code"], "; ".join(filter(None, [problem["detail"], problem.get("hint")])), status
        )
        unknown = status in (500, 504)
    except (ValueError, KeyError, TypeError):  # from a proxy, which may have passed the request on
        error = MillraceError("UNAVAILABLE", f"HTTP {status}: {body[:200].decode(errors='replace')}", status)
        unknown = status >= 500
    return unknown_outcome(error) if unknown else error


class Transport:
    """Uses one node until a request to it fails, and then the next."""

    def __init__(self, urls: str | Sequence[str], token: str | None, ssl: SSLContext | None, timeout: float) -> None:
        self._urls = [URL(url.strip()) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not self._urls or any(u.scheme not in ("http", "https") or not u.host or u.user for u in self._urls):
            raise ValueError("each URL must look like http://HOST:7680, without credentials")
        if not timeout > 0:
            raise ValueError("timeout must be positive")
        self.timeout = timeout
        self._headers = {"Authorization": "Bearer " + token.strip()} if token else {}
        self._ssl = ssl
        self._node = 0
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        session, self._session = self._session, None
        if session:
            await session.close()

    async def send(self, request: Request, *, idempotent: bool = True, timeout: float | None = None) -> Response:
        """Retries until the timeout. A request that may have taken effect is repeated only if it is idempotent."""
        timeout = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + timeout
        pauses = backoff()
        while True:
            try:
                return await self.send_once(request, timeout / 2)
            except MillraceError as error:
                pause = next(pauses) + (1 if error.status == 429 else 0)
                unsafe = isinstance(error, UnknownOutcomeError) and not idempotent
                if unsafe or not error.retriable or time.monotonic() + pause >= deadline:
                    raise
                log.info("retrying %s %s: %s", request.method, request.path, error)
            await asyncio.sleep(pause)

    async def send_once(self, request: Request, timeout: float = ANSWER_TIMEOUT) -> Response:
        if self._session is None:
            # With a limit on connections, waiting requests could hold up the extension of a lease.
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, ssl=self._ssl or True),
                headers=self._headers,
                max_field_size=64 << 10,  # a cursor of many partitions
            )
        timeout = request.wait + min(timeout, self.timeout / 2, ANSWER_TIMEOUT)
        node = self._node
        url = str(self._urls[node]).rstrip("/") + request.path
        if query := urlencode(_present(request.query)):
            url += "?" + query
        try:
            async with self._session.request(
                request.method,
                URL(url, encoded=True),
                data=None if request.body is None else json.dumps(_present(request.body)),
                headers={"Content-Type": request.content_type},
                timeout=aiohttp.ClientTimeout(total=timeout, connect=CONNECT_TIMEOUT),
                allow_redirects=False,
            ) as response:
                body = await response.read()
            if response.status < 300:
                return Response(response.headers, body)
            error = _refusal(response.status, body)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as cause:
            error = MillraceError("UNAVAILABLE", str(cause))
        except (aiohttp.ClientError, OSError) as cause:
            error = unknown_outcome(f"no answer from {self._urls[node]}: {str(cause) or type(cause).__name__}")
        if error.retriable and self._node == node:
            self._node = (node + 1) % len(self._urls)
        raise error
