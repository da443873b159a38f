"""One attempt to publish several messages, each with its own outcome."""

from collections.abc import Sequence

from ._durations import Duration, encode_duration, encode_ttl, milliseconds
from ._errors import MillraceError, from_problem, not_sent
from ._http import JSON_LINES, Request, Transport, parse, topic_path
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

    __slots__ = ("content", "has_id", "options")

    def __init__(self, m: Outgoing) -> None:
        # Joining strings takes a third of the time that encoding a dictionary does.
        self.content = f'"value_base64":"{encode(m.value)}"'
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
        self.options: Fields | None = None
        if m.delay is not None or m.ttl is not None or m.priority or m.max_attempts is not None:
            options = {
                "delay": encode_duration(m.delay),
                "ttl": encode_ttl(m.ttl),
                "priority": str(m.priority) if m.priority else None,
                "max_attempts": checked_attempts(m.max_attempts),
            }
            self.options = present(options)

    def json(self) -> str:
        if self.options:
            return f"{{{self.content},{to_ascii_json(self.options)[1:]}\n"
        return f"{{{self.content}}}\n"


def send_batch(transport: Transport, topic: str, lines: Sequence[Line], handler: str = "") -> list[Result]:
    """`handler` is the topic, if its own handlers publish the lines."""
    body = "".join([line.json() for line in lines]).encode()
    request = Request("POST", topic_path(topic, "batch"), body, None, JSON_LINES, handler=handler)
    node = transport.node
    try:
        answer = parse(transport.send_once(request).body)
    except MillraceError as error:
        if error.status != 413 or len(lines) == 1:
            return [error] * len(lines)
        half = len(lines) // 2  # a proxy limits the size
        first = send_batch(transport, topic, lines[:half], handler)
        held_back = _held_back(first, len(lines) - half)
        return first + (held_back or send_batch(transport, topic, lines[half:], handler))
    topic_id = answer.get("topic_id")
    results: list[Result] = [
        Published(r["partition"], r.get("offset"), r.get("ticket"), topic_id, "duplicate" in r, "cancelled" in r)
        if r["ok"]
        else from_problem(r["error"])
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
