"""Requests with a pool of connections, failover and backoff.

Both clients use threads and plain sockets. An event loop behind the blocking client would cost two thread switches
for each call, and under gevent it makes Django refuse every query.
"""

import collections
import contextlib
import functools
import json
import math
import os
import random
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from ._connection import (
    TICK,
    Connection,
    HandshakeRefused,
    HandshakeSilence,
    Response,
    Silence,
    connect,
    current_scope,
    raise_if_interruption,
)
from ._environment import Authorization
from ._errors import MillraceError, UnknownOutcomeError, from_problem, not_sent, still_unknown, unknown_outcome
from ._threads import log
from ._types import Fields, present, to_ascii_json

POOL_SIZE = 16
JSON_LINES = "application/x-ndjson"

# In seconds.
ANSWER_TIMEOUT = 12.0  # longer than an election
# An upload is invisible once the system has buffered it. So a request gets one more timeout for this many bytes, which
# matches the slowest rate that the broker accepts while it is short of memory.
BYTES_PER_TIMEOUT = 768 << 10
MAX_UPLOAD_TIMEOUTS = 3
CONNECT_TIMEOUT = 3.0
PROBE_AFTER = 2.25  # longer than a worker's receive
PROBE_TIMEOUT = 1.25

_deadline = ContextVar("millrace_deadline", default=math.inf)


@contextlib.contextmanager
def time_limit(limit: float) -> Iterator[None]:
    """Limits the seconds of all requests in the block together. Unlike a client's timeout, it ends an attempt."""
    token = _deadline.set(time.monotonic() + limit)
    try:
        yield
    finally:
        _deadline.reset(token)


def time_left() -> float:
    return _deadline.get() - time.monotonic()


@functools.lru_cache(1024)
def topic_path(*names: str) -> str:
    return "/v1/topics/" + "/".join(quote(name, safe="").replace(".", "%2E") for name in names)


def backoff(longest: float = 2) -> Iterator[float]:
    pause = 0.05
    while True:
        yield random.uniform(pause / 2, pause)
        pause = min(2 * pause, longest)


def suggests_overload(error: MillraceError) -> bool:
    return error.status == 429 or isinstance(error.__cause__, HandshakeRefused | HandshakeSilence)


@dataclass(slots=True)
class Request:
    """Fields of the body and the query that are None are left out."""

    method: str
    path: str
    body: Fields | bytes | None = None
    query: Fields | None = None
    content_type: str = "application/json"
    wait: float = 0  # seconds for which the broker may hold it
    reserved: bool = False  # it does not queue for a connection; its sender limits the number of such requests
    on_line: Callable[[bytearray], None] | None = None
    attempt: str = ""  # the header Millrace-Attempt
    handler: str = ""  # the header Millrace-Handler


def parse(body: bytearray) -> Any:
    try:
        return json.loads(body.decode()) if body else None
    except ValueError as error:
        raise unknown_outcome(f"the response is not JSON: {bytes(body[:200])!r}") from error


def refusal(response: Response) -> MillraceError:
    try:
        return from_problem(json.loads(response.body), response.status)
    except ValueError, KeyError, TypeError:  # from a proxy, which may have passed the request on
        text = response.body[:200].decode(errors="replace")
        error = MillraceError("UNAVAILABLE", f"HTTP {response.status}: {text}", response.status)
        return unknown_outcome(error) if response.status >= 500 else error


def _refuses_tls(error: OSError) -> bool:
    """Whether the handshake fails because of a configuration. In TLS 1.3, the first read may report that."""
    reason = getattr(error, "reason", None) or ""
    return any(part in reason for part in ("CERTIFICATE", "UNKNOWN_CA", "PROTOCOL_VERSION"))


class Node:
    """A broker's address, and what is known about it."""

    def __init__(self, url: str, authorization: Authorization) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc:
            raise ValueError("each URL must look like http://HOST:7680, without credentials")
        self._authorization = authorization
        self.url = url
        self.secure = parts.scheme == "https"
        self.host = parts.hostname
        default_port = 443 if self.secure else 80
        self.port = parts.port or default_port
        self._prefix = quote(parts.path.rstrip("/"), safe="/%")
        authority = f"[{self.host}]" if ":" in self.host else self.host.rstrip(".").encode("idna").decode()
        if self.port != default_port:
            authority += f":{self.port}"
        # Without Accept-Encoding, a proxy is free to compress the response.
        self._headers = f"Host: {authority}\r\nUser-Agent: millrace-python\r\nAccept-Encoding: identity\r\n"
        self.idle: collections.deque[Connection] = collections.deque(maxlen=2 * POOL_SIZE)
        self.probing = threading.Lock()
        self.probe_at = -math.inf  # it is not probed before then
        self.frozen_at = -math.inf
        self.refuses_tls = False

    def encode(self, request: Request) -> bytes:
        target = self._prefix + request.path
        if request.query and (query := urlencode(present(request.query))):
            target += "?" + query
        body = b"" if request.body is None else request.body
        if not isinstance(body, bytes):
            body = to_ascii_json(present(body)).encode()
        login = f"Authorization: {header}\r\n" if (header := self._authorization()) else ""
        attempt = f"Millrace-Attempt: {request.attempt}\r\n" if request.attempt else ""
        handler = f"Millrace-Handler: {request.handler}\r\n" if request.handler else ""
        return (
            f"{request.method} {target} HTTP/1.1\r\n{self._headers}{login}{attempt}{handler}"
            f"Content-Type: {request.content_type}\r\nContent-Length: {len(body)}\r\n\r\n"
        ).encode() + body

    def take_idle(self) -> Connection | None:
        while True:
            try:
                connection = self.idle.pop()
            except IndexError:
                return None
            if connection.reusable():
                return connection
            connection.close()


class Transport:
    """Uses one node until a request to it fails, and then the next."""

    def __init__(
        self, urls: Sequence[str], authorization: Authorization, tls: ssl.SSLContext | None, timeout: float
    ) -> None:
        self._nodes = [Node(url, authorization) for url in urls or [""]]
        if not timeout > 0:
            raise ValueError("timeout must be positive")
        if tls and not isinstance(tls, ssl.SSLContext | bool):
            raise TypeError("ssl must be an ssl.SSLContext")
        self.timeout = timeout
        self.node = self._nodes[0]
        self._tls = tls if isinstance(tls, ssl.SSLContext) else None
        self._tls_lock = threading.Lock()
        self._pool = threading.Semaphore(POOL_SIZE)

    def close(self) -> None:
        for node in self._nodes:
            while connection := node.take_idle():
                connection.close()

    def worth_retrying(self, error: MillraceError) -> bool:
        return error.retriable and not all(node.refuses_tls for node in self._nodes)

    def leave(self, node: Node) -> None:
        if self.node is node:
            self.node = self._nodes[(self._nodes.index(node) + 1) % len(self._nodes)]

    def send(self, request: Request, *, idempotent: bool = True) -> Response:
        """Retries until the timeout. A request that may have taken effect is repeated only if it is idempotent."""
        deadline = time.monotonic() + min(self.timeout, time_left())
        pauses = backoff()
        unknown = None
        # A repeat has a higher number, so the broker refuses an earlier attempt that arrives after it.
        request_id, number = os.urandom(8).hex(), 0
        while True:
            if idempotent and request.method != "GET":
                request.attempt = f"{request_id}.{number}"
            try:
                return self.send_once(request)
            except MillraceError as error:
                if isinstance(error, UnknownOutcomeError) and request.method != "GET":
                    unknown = unknown or error
                    number += 1
                pause = next(pauses) + (1 if error.status == 429 else 0)
                if (
                    (unknown and not idempotent)
                    or not self.worth_retrying(error)
                    or time.monotonic() + pause >= deadline
                ):
                    if unknown and unknown is not error:
                        raise still_unknown(unknown, error) from error
                    raise
                log.info("retrying %s %s: %s", request.method, request.path, error)
            time.sleep(pause)

    def send_once(self, request: Request, timeout: float = ANSWER_TIMEOUT) -> Response:
        response = self.exchange(request, timeout)
        if response.status >= 300:
            raise refusal(response)
        return response

    def exchange(self, request: Request, timeout: float = ANSWER_TIMEOUT) -> Response:
        """Makes one attempt, and returns the response whatever its status."""
        timeout = min(timeout, self.timeout / 2, ANSWER_TIMEOUT, time_left())
        if timeout <= 0:
            raise not_sent("earlier requests used up the timeout")
        pooled = not (request.reserved or request.wait)
        if pooled and not self._pool.acquire(timeout=timeout):
            raise not_sent(f"all {POOL_SIZE} connections are busy")
        node = self.node
        try:
            response = self._ask(node, request, request.wait + timeout)
        except MillraceError:
            self.leave(node)
            raise
        finally:
            if pooled:
                self._pool.release()
        if response.status >= 300 and refusal(response).retriable:
            self.leave(node)
        return response

    def _ask(self, node: Node, request: Request, timeout: float) -> Response:
        began = time.monotonic()
        data = node.encode(request)
        upload_time = min(timeout, ANSWER_TIMEOUT) * min(len(data) / BYTES_PER_TIMEOUT, MAX_UPLOAD_TIMEOUTS)

        def on_silence(silence: float) -> None:
            if node.frozen_at > began:
                raise Silence("it is silent while another node answers")
            if silence >= timeout + upload_time or time_left() <= 0:
                raise Silence(f"timed out after {silence:.1f}s")
            if silence >= PROBE_AFTER and time_left() > PROBE_TIMEOUT:
                self._check_frozen(node)

        return self._transfer(node, data, on_silence, request.on_line)

    def _transfer(
        self, node: Node, data: bytes, on_silence: Callable[[float], None], on_line: Callable[[bytearray], None] | None
    ) -> Response:
        scope = current_scope.get()
        if scope:
            scope.check()
        try:
            connection = node.take_idle() or self._connect(node, CONNECT_TIMEOUT)
        except OSError as cause:
            raise_if_interruption(cause)
            cut_off = isinstance(cause, ssl.SSLSyscallError)
            node.refuses_tls = isinstance(cause, ssl.SSLError) and not cut_off
            raise MillraceError("UNAVAILABLE", f"cannot connect to {node.url}: {cause}") from cause
        keep = node.refuses_tls = False
        try:
            with scope.using(connection) if scope else contextlib.nullcontext():
                response = connection.exchange(data, on_silence, on_line)
            keep = response.keep_alive
        except OSError as cause:
            raise_if_interruption(cause)
            if _refuses_tls(cause):
                node.refuses_tls = True
                raise MillraceError("UNAVAILABLE", f"cannot connect to {node.url}: {cause}") from cause
            node.idle.clear()  # they have probably failed too, and each would cost an unknown outcome
            raise unknown_outcome(f"no answer from {node.url}: {cause}") from cause
        finally:
            if keep:
                node.idle.append(connection)
            else:
                connection.close()
        node.probe_at = time.monotonic() + PROBE_AFTER
        return response

    def _connect(self, node: Node, timeout: float) -> Connection:
        timeout = min(timeout, max(time_left(), 2 * TICK))  # its first try takes one TICK
        if not node.secure:
            return connect(node.host, node.port, None, timeout)
        with self._tls_lock:  # loading the system's authorities is slow
            self._tls = self._tls or ssl.create_default_context()
        return connect(node.host, node.port, self._tls, timeout)

    def _check_frozen(self, node: Node) -> None:
        """Tells a frozen node from one that is waiting for a disk, an election or a message."""
        if len(self._nodes) == 1 or time.monotonic() < node.probe_at:
            return
        if not node.probing.acquire(blocking=False):
            return
        try:
            if not isinstance(self._probe(node), TimeoutError):  # a stopping node refuses it, but finishes requests
                node.probe_at = time.monotonic() + PROBE_AFTER
                return
            for other in self._nodes:
                if other is not node and time_left() > 0 and self._probe(other) is None:
                    node.frozen_at = time.monotonic()
                    self.node = other
                    return
            node.probe_at = time.monotonic() + ANSWER_TIMEOUT  # further probes would only prolong the requests
        finally:
            node.probing.release()

    def _probe(self, node: Node) -> OSError | None:
        """Returns why the node does not answer. Any status will do."""

        def on_silence(silence: float) -> None:
            if silence >= PROBE_TIMEOUT or time_left() <= 0:
                raise Silence

        try:
            connection = node.take_idle() or self._connect(node, PROBE_TIMEOUT)
            if connection.exchange(node.encode(Request("GET", "/v1/me")), on_silence).keep_alive:
                node.idle.append(connection)
        except OSError as error:
            raise_if_interruption(error)
            return error
        return None
