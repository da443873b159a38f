"""One attempt to publish several messages, each with its own outcome."""

from binascii import b2a_base64
from collections.abc import Sequence

from ._durations import Duration, encode_duration, encode_ttl, milliseconds
from ._errors import MillraceError, from_problem, not_sent
from ._http import JSON_LINES, Request, Transport, parse, topic_path
from ._types import (
    MAX_ATTEMPTS,
    MAX_TIMEOUT_MS,
    TIMEOUT_HEADER,
    TOMBSTONE,
    Fields,
    Outgoing,
    Published,
    encode_headers,
    key_bytes,
    present,
    to_ascii_json,
    to_bytes,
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


def encode_line(m: Outgoing, more: Fields | None = None) -> bytes:
    """Returns a message as a line of JSON. `more` has fields that are no options of `publish`."""
    # Joining bytes takes a third of the time that encoding a dictionary does.
    if m.value is TOMBSTONE:
        line = b'{"value":null'
    else:
        line = b'{"value_base64":"%b"' % b2a_base64(to_bytes(m.value), newline=False)
    if m.key is not None:
        if m.value is None:  # Kafka's clients delete a key that way
            raise TypeError('to delete a key, publish millrace.TOMBSTONE instead of None; for JSON, publish "null"')
        line += b',"key_base64":"%b"' % b2a_base64(key_bytes(m.key), newline=False)
    if m.id is not None:
        line += b',"id":' + to_ascii_json(m.id).encode()
    headers = m.headers
    if m.job_timeout is not None:
        headers = {**(headers or {}), **timeout_header(m.job_timeout)}
    if headers:
        line += b',"headers":' + to_ascii_json(encode_headers(headers)).encode()
    has_options = more or m.delay is not None or m.ttl is not None or m.priority or m.max_attempts is not None
    if has_options and (options := present(_options_of(m) | dict(more or {}))):
        line += b"," + to_ascii_json(options)[1:-1].encode()
    return line + b"}\n"


def _options_of(m: Outgoing) -> dict[str, object]:
    return {
        "delay": encode_duration(m.delay),
        "ttl": encode_ttl(m.ttl),
        "priority": str(m.priority) if m.priority else None,
        "max_attempts": checked_attempts(m.max_attempts),
    }


def send_batch(transport: Transport, topic: str, lines: Sequence[bytes], handler: str = "") -> list[Result]:
    """`handler` is the topic, if its own handlers publish the lines."""
    body = b"".join(lines)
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
