"""One HTTP/1.1 connection. httptools parses its responses, because http.client takes several times the CPU."""

import contextlib
import re
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from ssl import SSLContext, SSLEOFError, SSLZeroReturnError

import httptools

TICK = 0.25  # seconds for which one read or write may block
MAX_STALL = 2.0  # seconds of a stall that count as silence; the broker may have stalled too
MAX_IDLE = 15.0  # seconds; proxies close idle connections, and a request that crosses the close has an unknown outcome
SOCKET_TIMEOUT = re.compile(r"timed out|.*The \w+ operation timed out")


class Silence(TimeoutError):
    """The client has given up waiting for an answer."""


class HandshakeRefused(ConnectionError):
    """The broker accepted the connection, and closed it during the TLS handshake."""


class HandshakeSilence(Silence):
    """The broker accepted the connection, and did not answer the TLS handshake."""


def raise_if_interruption(error: OSError) -> None:
    """Programs limit a call by raising TimeoutError in a signal handler. Only its text tells it from a socket's."""
    if not isinstance(error, TimeoutError) or isinstance(error, Silence):
        return
    if error.errno is None and not SOCKET_TIMEOUT.fullmatch(str(error)):
        raise error


class Response:
    """Collects what the parser finds. Header names are in lower case."""

    def __init__(self) -> None:
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self.body = bytearray()
        self.complete = False
        self.keep_alive = False
        self.parser = httptools.HttpResponseParser(self)

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self.status = self.parser.get_status_code()
        self.keep_alive = self.parser.should_keep_alive()

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.complete = self.status >= 200

    def feed(self, data: bytes) -> None:
        """Takes the next bytes, or none at the end of the connection."""
        if not data:
            if self.status < 200 or self.headers.keys() & {b"content-length", b"transfer-encoding"}:
                raise ConnectionError("the connection was closed")
            self.complete = True
            return
        try:
            self.parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            advice = "use the port of the HTTP API, by default 7680 and not 7654"
            raise ConnectionError(f"the response is not HTTP ({error}); {advice}") from error


class Connection:
    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._socket.settimeout(TICK)
        self._used = time.monotonic()

    def close(self) -> None:
        """Sends nothing, so a forked child can close its copy without harm to the parent."""
        self._socket.close()

    __del__ = close

    def interrupt(self) -> None:
        """Ends another thread's exchange."""
        with contextlib.suppress(OSError):
            # The method of SSLSocket would turn off encryption under the other thread.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def reusable(self) -> bool:
        """An idle connection is readable only if its peer has closed it."""
        if time.monotonic() - self._used > MAX_IDLE:
            return False
        if not hasattr(select, "poll"):  # Windows; elsewhere, select fails for descriptors above 1,023
            return not select.select([self._socket], [], [], 0)[0]
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return not poll.poll(0)

    def exchange(
        self, request: bytes, on_silence: Callable[[float], None], on_line: Callable[[bytearray], None] | None = None
    ) -> Response:
        """`on_silence` gets the seconds without progress, and may raise Silence. `on_line` streams a 200."""
        unsent = memoryview(request)
        try:
            while unsent:
                unsent = unsent[_persist(self._socket.send, unsent[: 64 << 10], on_silence) :]
        except TimeoutError:
            raise
        except OSError:
            pass  # the peer may have refused the request without reading all of it
        response = Response()
        try:
            while not response.complete:
                response.feed(_persist(self._socket.recv, 64 << 10, on_silence))
                if on_line and response.status == 200:
                    *lines, response.body = response.body.split(b"\n")
                    for line in filter(None, lines):
                        on_line(line)
        finally:
            del response.parser  # they refer to each other
        self._used = time.monotonic()
        return response


def _persist[A, T](operation: Callable[[A], T], argument: A, on_silence: Callable[[float], None]) -> T:
    """Time counts only after a further try, so an answer that came while this process was blocked is used."""
    silence = TICK
    tried_at = time.monotonic()
    while True:
        try:
            return operation(argument)
        except TimeoutError as error:
            raise_if_interruption(error)
            on_silence(silence)
        previous, tried_at = tried_at, time.monotonic()
        silence += min(tried_at - previous, MAX_STALL)


def _open(host: str, port: int, timeout: float) -> socket.socket:
    """Tries each address of the host briefly first, so that an unreachable one, often IPv6, costs little."""
    try:
        return socket.create_connection((host, port), TICK)
    except socket.gaierror:
        raise
    except OSError as error:
        raise_if_interruption(error)
    return socket.create_connection((host, port), timeout - TICK)


def _encrypt(plain: socket.socket, host: str, tls: SSLContext) -> socket.socket:
    try:
        # Certificates do not have the final dot of an absolute name.
        return tls.wrap_socket(plain, server_hostname=host.rstrip("."))
    except TimeoutError as error:
        raise_if_interruption(error)
        raise HandshakeSilence("the TLS handshake timed out; the broker is overloaded or frozen") from error
    except (SSLEOFError, SSLZeroReturnError, ConnectionResetError) as error:
        raise HandshakeRefused("the TLS handshake was cut off; the broker may be overloaded") from error


def connect(host: str, port: int, tls: SSLContext | None, timeout: float) -> Connection:
    plain = _open(host, port, timeout)
    try:
        plain.settimeout(timeout)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return Connection(_encrypt(plain, host, tls) if tls else plain)
    except BaseException:
        plain.close()
        raise


class Cancelled(Exception):
    """The request's scope was cancelled."""


class Scope:
    """Lets one thread cancel the requests of another."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._cancelled = False
        self._connection: Connection | None = None

    def run[T](self, function: Callable[[], T]) -> T:
        token = current_scope.set(self)
        try:
            return function()
        finally:
            current_scope.reset(token)

    def cancel(self) -> None:
        with self._lock:
            self._cancelled = True
            if self._connection:
                self._connection.interrupt()

    def check(self) -> None:
        if self._cancelled:
            raise Cancelled

    @contextlib.contextmanager
    def using(self, connection: Connection) -> Iterator[None]:
        with self._lock:
            self.check()
            self._connection = connection
        try:
            yield
        finally:
            with self._lock:
                self._connection = None
            self.check()


current_scope: ContextVar[Scope | None] = ContextVar("millrace_scope", default=None)
