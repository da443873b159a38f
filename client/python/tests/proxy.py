"""A proxy before the broker of the tests, which records requests and injects faults."""

import collections
import contextlib
import http.client
import json
import os
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class Exchange(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        self.server.connections.append(self)
        with contextlib.suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        self.body = self.rfile.read(int(self.headers["Content-Length"]))
        self.route = urlsplit(self.path).path.rpartition("/")[2]
        self.server.requests[self.route].append(self.body)
        faults = self.server.faults[self.route] if self.command != "GET" else []
        (faults.pop(0) if faults else self.server.usually)(self)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = serve

    def forward(self) -> None:
        with contextlib.closing(http.client.HTTPConnection(urlsplit(os.environ["MILLRACE_URL"]).netloc)) as broker:
            broker.request(self.command, self.path, self.body, dict(self.headers))
            response = broker.getresponse()
            if self.close_connection:
                return
            self.send_response_only(response.status)
            self.send_header("Transfer-Encoding", "chunked")
            self.end_headers()
            while data := response.read1():
                self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
            self.wfile.write(b"0\r\n\r\n")

    def lose_answer(self) -> None:
        self.close_connection = True
        self.forward()

    def hang(self) -> None:
        self.rfile.read()

    def answer(self, status: int, fields: object) -> None:
        body = json.dumps(fields).encode()
        self.wfile.write(b"HTTP/1.1 %d Injected\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))


Fault = Callable[[Exchange], None]


def refuse(status: int, code: str) -> Fault:
    return lambda exchange: exchange.answer(status, {"code": code, "detail": "injected"})


class Gate:
    """A fault that holds a request until the test lets it pass."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.open = threading.Event()

    def __call__(self, exchange: Exchange) -> None:
        self.reached.set()
        self.open.wait()
        exchange.forward()


class Proxy(ThreadingHTTPServer):
    """`faults` and `requests` are by the last segment of the path."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Exchange)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.usually: Fault = Exchange.forward
        self.faults: dict[str, list[Fault]] = collections.defaultdict(list)
        self.requests: dict[str, list[bytes]] = collections.defaultdict(list)
        self.connections: list[Exchange] = []
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()
