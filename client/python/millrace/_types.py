"""Messages, and their JSON form in the HTTP API."""

import base64
import json
import math
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, Self

Duration = float | timedelta
"""A number is in seconds."""

Priority = Literal["critical", "high", "normal", "low", "background"]
Fields = Mapping[str, Any]


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else float(duration)


def encode_duration(duration: Duration | None) -> str | None:
    return None if duration is None else f"{math.ceil(seconds(duration) * 1000)}ms"


def to_bytes(value: object) -> bytes:
    """Returns bytes as they are, a string as UTF-8, and any other value as JSON."""
    if not isinstance(value, str | bytes | bytearray | memoryview):
        value = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    return value.encode() if isinstance(value, str) else bytes(value)


def encode(value: object) -> str:
    return base64.b64encode(to_bytes(value)).decode()


def encode_content(value: object, key: str | bytes | None, headers: Mapping[str, str | bytes] | None) -> Fields:
    return {
        "value_base64": encode(value),
        "key_base64": None if key is None else encode(key),
        "headers": [{"name": k, "value_base64": encode(v)} for k, v in (headers or {}).items()],
    }


def decode(fields: Fields, name: str) -> bytes | None:
    if name + "_base64" in fields:
        return base64.b64decode(fields[name + "_base64"])
    text: str | None = fields.get(name)
    return None if text is None else text.encode()


def decode_text(fields: Fields, name: str) -> str | bytes | None:
    return decode(fields, name) if name + "_base64" in fields else fields.get(name)


@dataclass(frozen=True)
class Message:
    """A stored message. Its key and headers are strings, unless they are not UTF-8."""

    topic: str
    partition: int
    offset: int
    timestamp: datetime
    priority: Priority
    key: str | bytes | None
    headers: Mapping[str | bytes, str | bytes]
    value: bytes
    tombstone: bool

    def text(self) -> str:
        return self.value.decode()

    def json(self) -> Any:
        return json.loads(self.value)

    @classmethod
    def _decode(cls, m: Fields, **more: int) -> Self:
        value = decode(m, "value")
        return cls(
            topic=m["topic"],
            partition=m["partition"],
            offset=m["offset"],
            timestamp=datetime.fromisoformat(m["timestamp"]),
            priority=m.get("lane", "normal"),
            key=decode_text(m, "key"),
            headers={decode_text(h, "name") or "": decode_text(h, "value") or "" for h in m["headers"]},
            value=value or b"",
            tombstone=value is None,
            **more,
        )


@dataclass(frozen=True)
class Job(Message):
    """One delivery. `cancelled` is set when its lease is lost or the drain timeout expires."""

    attempt: int
    cancelled: threading.Event = field(default_factory=threading.Event, repr=False, compare=False)


@dataclass(frozen=True)
class Page:
    """Messages of a stream, and the cursor that continues after them."""

    messages: list[Message]
    cursor: str
    more: bool


@dataclass(frozen=True)
class Published:
    """Where a message is. A delayed one has a ticket instead of an offset."""

    partition: int
    offset: int | None = None
    ticket: int | None = None
    topic_id: str | None = None
    duplicate: bool = False
    cancelled: bool = False


@dataclass(frozen=True)
class Status:
    """A job's state in one queue. `result` is the text or JSON of what its handler returned."""

    partition: int
    offset: int | None
    ticket: int | None
    topic_id: str
    state: Literal["delayed", "ready", "leased", "retrying", "acked", "dead", "expired", "cancelled", "settled"]
    ended: bool
    attempts: int
    error: str | None
    result: str | None
    next_attempt: datetime | None
    ended_at: datetime | None

    @classmethod
    def _decode(cls, s: Fields) -> Self:
        return cls(
            partition=s["partition"],
            offset=s.get("offset"),
            ticket=s.get("ticket"),
            topic_id=s["topic_id"],
            state=s["state"],
            ended=s["ended"],
            attempts=s["attempts"],
            error=s.get("error"),
            result=s.get("result"),
            next_attempt=datetime.fromisoformat(s["next_attempt"]) if "next_attempt" in s else None,
            ended_at=datetime.fromisoformat(s["ended_at"]) if "ended_at" in s else None,
        )
