"""One attempt to publish several messages, each with its own outcome."""

import itertools
import math
from collections.abc import Sequence

from ._connection import Response
from ._durations import Duration, encode_duration, encode_ttl, milliseconds
from ._errors import MillraceError, from_problem, not_sent
from ._http import JSON_LINES, Request, RouteMissing, Transport, parse, refusal, topic_path
from ._types import (
    MAX_ATTEMPTS,
    MAX_TIMEOUT_MS,
    TIMEOUT_HEADER,
    Fields,
    Outgoing,
    Published,
    encode,
    encode_headers,
    encode_key,
    present,
    to_ascii_json,
)

Result = Published | MillraceError

OLD_SPREAD = 16  # requests for a batch without keys or IDs, because the old route picks one partition for each

# The old routes give an item's error only a code. Any other code leaves the outcome unknown.
OLD_CODES = {
    400: "BAD_REQUEST BAD_NAME BAD_FRAME",
    401: "UNAUTHENTICATED",
    403: "DENIED",
    404: "UNKNOWN_TOPIC UNKNOWN_PARTITION UNKNOWN_SUBSCRIPTION UNKNOWN_SCHEMA",
    409: "FENCED LEASE_LOST NO_DESTINATION",
    413: "TOO_LARGE",
    422: "ID_CONFLICT SCHEMA_VIOLATION",
    429: "THROTTLED QUOTA",
    501: "UNSUPPORTED",
    503: "NOT_LEADER NO_QUORUM SHUTTING_DOWN READ_ONLY NOT_SENT",
    507: "NO_SPACE",
}
OLD_STATUS = {code: status for status, codes in OLD_CODES.items() for code in codes.split()}


def item_error(item: Fields) -> MillraceError:
    if "error" in item:
        return from_problem(item["error"])
    return from_problem(item, OLD_STATUS.get(item["code"], 500))


def itemized(response: Response, count: int) -> Fields:
    """Returns a body with `results`, or raises the error of the whole request."""
    # If all items fail, the old routes answer with the status of one, and list the errors of all.
    if response.status >= 300 and (count == 1 or b'"results":' not in response.body):
        raise refusal(response)
    body: Fields = parse(response.body)
    return body


def timeout_header(job_timeout: Duration | None) -> dict[str, str]:
    if job_timeout is None:
        return {}
    timeout = milliseconds(job_timeout)
    if not 0 < timeout <= MAX_TIMEOUT_MS:
        raise ValueError("job_timeout must be positive, and at most 24 days")
    return {TIMEOUT_HEADER: str(timeout)}


def checked_attempts(max_attempts: int | None) -> int | None:
    if max_attempts is not None and (type(max_attempts) is not int or not 1 <= max_attempts <= MAX_ATTEMPTS):
        raise ValueError(f"max_attempts must be an integer from 1 to {MAX_ATTEMPTS}")
    return max_attempts


class Line:
    """An encoded message."""

    __slots__ = ("content", "has_id", "has_key", "options")

    def __init__(self, m: Outgoing) -> None:
        # Joining strings takes a third of the time that encoding a dictionary does.
        self.content = f'"value_base64":"{encode(m.value)}"'
        self.has_key = m.key is not None
        self.has_id = m.id is not None and m.id != ""
        if m.key is not None:
            self.content += f',"key_base64":"{encode_key(m.key)}"'
        if m.id is not None:
            self.content += ',"id":' + to_ascii_json(m.id)
        headers = m.headers
        if m.job_timeout is not None:
            headers = {**(headers or {}), **timeout_header(m.job_timeout)}
        if headers:
            self.content += ',"headers":' + to_ascii_json(encode_headers(headers))
        self.options: Fields | None = None  # the old route takes them in its query
        if m.delay is not None or m.ttl is not None or m.priority or m.max_attempts is not None:
            options = {
                "delay": encode_duration(m.delay),
                "ttl": encode_ttl(m.ttl),
                "priority": str(m.priority) if m.priority else None,
                "max_attempts": checked_attempts(m.max_attempts),  # a field, because an old broker ignores the header
            }
            self.options = present(options)

    def json(self) -> str:
        if self.options:
            return f"{{{self.content},{to_ascii_json(self.options)[1:]}\n"
        return f"{{{self.content}}}\n"


def send_batch(transport: Transport, topic: str, lines: Sequence[Line], handler: str = "") -> list[Result]:
    """`handler` is the topic, if its own handlers publish the lines."""
    body = "".join([line.json() for line in lines]).encode()
    request = Request("POST", topic_path(topic, "batch"), body, None, JSON_LINES, new_route=True, handler=handler)
    try:
        return _post(transport, topic, request, lines)
    except RouteMissing:
        return _send_to_old_broker(transport, topic, lines)


def _post(transport: Transport, topic: str, request: Request, lines: Sequence[Line]) -> list[Result]:
    node = transport.node
    try:
        answer = itemized(transport.exchange(request), len(lines))
    except MillraceError as error:
        # The old route describes its request, which is not the caller's list.
        if len(lines) == 1 and error.detail.startswith("line 1: "):
            detail = error.detail.removeprefix("line 1: ").replace("; nothing was stored", "")
            return [MillraceError(error.code, detail, error.status)]
        if error.status not in (400, 413) or error.code == "BAD_NAME" or len(lines) == 1:
            return [error] * len(lines)
        # A proxy limits the size, or an old broker refuses all lines because of one.
        half = len(lines) // 2
        first = send_batch(transport, topic, lines[:half], request.handler)
        held_back = _held_back(first, len(lines) - half)
        return first + (held_back or send_batch(transport, topic, lines[half:], request.handler))
    topic_id = answer.get("topic_id")
    results: list[Result] = [
        Published(r["partition"], r.get("offset"), r.get("ticket"), topic_id, "duplicate" in r, "cancelled" in r)
        if r["ok"]
        else item_error(r)
        for r in answer["results"]
    ]
    if "failed" in answer and _retriable(results):
        transport.leave(node)
    return results


def _retriable(results: list[Result]) -> MillraceError | None:
    return next((r for r in results if isinstance(r, MillraceError) and r.retriable), None)


def _held_back(earlier: list[Result], count: int) -> list[Result]:
    """Returns results for the next messages if they would overtake one that may be retried."""
    error = _retriable(earlier)
    return [not_sent(f"an earlier message got {error}")] * count if error else []


def _send_to_old_broker(transport: Transport, topic: str, lines: Sequence[Line]) -> list[Result]:
    results: list[Result] = []
    for options, alike in itertools.groupby(lines, lambda line: line.options):
        group = list(alike)
        routed = all(line.has_key or line.has_id for line in group)
        size = len(group) if routed else math.ceil(len(lines) / OLD_SPREAD)
        for start in range(0, len(group), size):
            part = group[start : start + size]
            body = "".join([f"{{{line.content}}}\n" for line in part]).encode()
            request = Request("POST", topic_path(topic, "messages"), body, options, JSON_LINES)
            latest = _post(transport, topic, request, part)
            results += latest
            if rest := _held_back(latest, len(lines) - len(results)):
                return results + rest
    return results
