"""Messages, and their JSON form in the HTTP API."""

import base64
import contextlib
import enum
import functools
import json
import operator
import secrets
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from time import time_ns
from typing import Any, Final, Literal, Self, overload
from uuid import UUID

from ._durations import Duration
from ._errors import MillraceError
lazy from ._annotated import dump, is_model, load  # that module imports this one

Priority = Literal["critical", "high", "normal", "low", "background"]
State = Literal["delayed", "ready", "leased", "retrying", "waiting", "acked", "dead", "expired", "cancelled", "settled"]
Fields = Mapping[str, Any]
ID = str | int | UUID
Key = str | bytes | int | UUID

ID_HEADER = "x-message-id"
MAX_ID = 255  # bytes
MAX_MESSAGE = 50 << 20  # bytes; the highest max_message_bytes
TIMEOUT_HEADER = "x-timeout-ms"
MAX_TIMEOUT_MS = 2**31 - 1
ATTEMPTS_HEADER = "x-max-attempts"
MAX_ATTEMPTS = 65535
MAX_PROGRESS = 256  # bytes
PAGE_LIMIT = 10_000  # messages; each request visits every partition, and the broker ends a page at 8 MiB anyway


class _Tombstone(enum.Enum):
    TOMBSTONE = enum.auto()


TOMBSTONE: Final = _Tombstone.TOMBSTONE
"""The value that deletes a key from a compacted topic."""


def timed_id(mark: str) -> str:
    """Returns a UUID of version 8 in hexadecimal digits. `mark` is its third group, which tells its purpose.

    It has the time, so the broker finds it after id_window.
    """
    milliseconds = time_ns() // 1_000_000
    variant = 2
    return f"{milliseconds:012x}{mark}{variant << 62 | secrets.randbits(62):016x}"


def _as_text(value: object) -> str:
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def _as_data(value: object) -> object:
    # An Outgoing or a step inside a value is a mistake, because its options would have no effect.
    is_record = is_dataclass(type(value)) and not isinstance(value, Outgoing)
    return dump(value) if is_record or is_model(type(value)) else _as_text(value)


_to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_as_data).encode
to_ascii_json = json.JSONEncoder(separators=(",", ":"), default=_as_text).encode
# For tasks, which convert other types only if the function's annotations restore them.
to_plain_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def _with_text_keys(value: object) -> object:
    if isinstance(value, list | tuple):
        return [_with_text_keys(item) for item in value]
    if not isinstance(value, dict | frozendict):
        return value
    keys = [_as_text(key) if isinstance(key, date | time | UUID | Decimal) else key for key in value]
    if len(set(keys)) < len(keys):
        raise TypeError("two keys of a dictionary have the same text")
    return dict(zip(keys, map(_with_text_keys, value.values()), strict=True))


def to_json(value: object) -> str:
    try:
        return _to_json(value)
    except TypeError:  # the encoder does not pass keys to `default`
        pass
    return _to_json(_with_text_keys(value))


def from_json(data: bytes, hint: object) -> Any:
    """Returns JSON as a value of the annotated type, or raises TypeError or ValueError."""
    value = load(json.loads(data), hint)
    if hint is float and type(value) is int:
        return float(value)
    # `load` only converts, and lets None pass. A TypedDict cannot be tested.
    if isinstance(hint, type) and hint is not Any and not issubclass(hint, dict) and not isinstance(value, hint):
        raise TypeError(f"expected {hint.__name__}, not {type(value).__name__}")
    return value


def present(fields: Fields) -> Fields:
    return {name: value for name, value in fields.items() if value is not None}


def cut(text: str, size: int) -> str:
    """Returns valid Unicode of at most this many bytes."""
    return text[:size].encode(errors="replace")[:size].decode(errors="ignore")


def check_length(length: int) -> None:
    """Refuses what no topic accepts, before encoding multiplies it."""
    if length > MAX_MESSAGE:
        detail = f"the message has at least {length} bytes, and no topic accepts more than {MAX_MESSAGE}"
        raise MillraceError("TOO_LARGE", detail, 413)


def to_bytes(value: object) -> bytes:
    """Returns bytes as they are, a string as UTF-8, and any other value as JSON."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        check_length(value.nbytes if isinstance(value, memoryview) else len(value))
        return bytes(value)
    text = value if isinstance(value, str) else to_json(value)
    check_length(len(text))
    data = text.encode()
    check_length(len(data))  # a character can take several bytes
    return data


def encode(value: object) -> str:
    return base64.b64encode(to_bytes(value)).decode()


def key_bytes(key: Key) -> bytes:
    """A UUID is encoded without JSON's quotes, so that it selects the same partition as its text."""
    return to_bytes(str(key) if isinstance(key, UUID) else key)


def encode_key(key: Key) -> str:
    return base64.b64encode(key_bytes(key)).decode()


def encode_headers(headers: Mapping[str, str | bytes]) -> list[Fields]:
    return [{"name": name, "value_base64": encode_key(value)} for name, value in headers.items()]


def decode(fields: Fields, name: str) -> bytes | None:
    text: str | None = fields.get(name)
    if text is not None:
        return text.encode()
    encoded = fields.get(name + "_base64")
    return None if encoded is None else base64.b64decode(encoded)


def decode_text(fields: Fields, name: str) -> str | bytes | None:
    text: str | None = fields.get(name)
    return decode(fields, name) if text is None else text


@dataclass(slots=True)
class Outgoing:
    """A value for `publish_many`, with the options of `publish`."""

    value: object
    _: KW_ONLY
    key: Key | None = None
    id: ID | None = None
    delay: Duration | None = None
    priority: Priority | None = None
    ttl: Duration | None = None
    headers: Mapping[str, str | bytes] | None = None
    job_timeout: Duration | None = None
    max_attempts: int | None = None


def _decode_headers(m: Fields) -> dict[str | bytes, str | bytes]:
    headers = {decode_text(h, "name") or "": decode_text(h, "value") or "" for h in m["headers"]}
    filter_header = m.get("filter_header")
    if filter_header in headers:
        first = next(h for h in m["headers"] if decode_text(h, "name") == filter_header)
        headers[filter_header] = decode_text(first, "value") or ""
    return headers


@dataclass(frozen=True)
class Message:
    """A stored message. Its key and headers are strings, unless they are not UTF-8.

    A repeated header has its last value, except that the one which the filter of a job's queue reads has its first.
    """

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

    @overload
    def json(self, /) -> Any: ...

    @overload
    def json[T](self, kind: type[T], /) -> T: ...

    def json(self, kind: object = Any, /) -> Any:
        """Parses the value. `kind` is a type to convert it to, such as a dataclass or a Pydantic model."""
        return json.loads(self.value) if kind is Any else from_json(self.value, kind)


_parse_time = functools.lru_cache(1)(datetime.fromisoformat)  # the messages of a batch have the same time


def _convert_fields(m: dict[str, Any]) -> None:
    """Turns the JSON form of a message into the attributes of a Message, in place."""
    text = m.get("value")
    value = decode(m, "value") if text is None else text.encode()
    if "key" not in m:
        m["key"] = decode(m, "key")
        m.pop("key_base64", None)
    m["timestamp"] = _parse_time(m["timestamp"])
    m["priority"] = m.pop("lane", "normal")
    m["headers"] = _decode_headers(m) if m["headers"] else {}
    m["value"] = value or b""
    m["tombstone"] = value is None
    m.pop("value_base64", None)


def instances[T](kind: type[T], attributes: list[dict[str, Any]]) -> list[T]:
    """Makes each dictionary an object's own, because a frozen class has a slow constructor."""
    new, assign = object.__new__, object.__setattr__
    objects = [new(kind) for _ in attributes]
    for instance, own in zip(objects, attributes, strict=True):
        assign(instance, "__dict__", own)
    return objects


def decode_page(lines: bytearray) -> list[Message]:
    """Parses all lines at once."""
    array = lines.replace(b"\n", b",")
    if array.endswith(b","):
        array.pop()  # in place, because each copy of a page needs fresh memory
    array[:0] = b"["
    array += b"]"
    messages = json.loads(array)
    for m in messages:
        _convert_fields(m)
    return instances(Message, messages)


class _Event(threading.Event):
    """Can be pickled. The copy starts in the same state, and is independent."""

    def __init__(self) -> None:
        super().__init__()
        self._callbacks: list[Callable[[], object]] = []
        self._callbacks_lock = threading.RLock()

    def set(self) -> None:
        with self._callbacks_lock:
            super().set()
            while self._callbacks:
                self._callbacks.pop()()

    @contextlib.contextmanager
    def calling(self, callback: Callable[[], object]) -> Iterator[None]:
        """Calls back once if the event is or becomes set, but never after the block. The callback must not block."""
        with self._callbacks_lock:
            if self.is_set():
                callback()
            else:
                self._callbacks.append(callback)
        try:
            yield
        finally:
            with self._callbacks_lock:
                if callback in self._callbacks:
                    self._callbacks.remove(callback)

    def __reduce__(self) -> tuple[object, ...]:
        return _Event, (), self.is_set() or None  # None skips __setstate__

    def __setstate__(self, _: object) -> None:
        self.set()


class _Progress:
    """The latest text of a handler. Its worker reads it, so reporting never waits."""

    def __init__(self) -> None:
        self.text: str | None = None
        self.on_change: Callable[[], object] | None = None

    def __reduce__(self) -> tuple[object, ...]:
        return _Progress, ()


@dataclass(frozen=True)
class Job(Message):
    """One delivery. `cancelled` is set by `Client.cancel`, a timeout, a lost lease or the end of a drain."""

    attempt: int
    cancelled: threading.Event = field(default_factory=_Event, repr=False, compare=False)
    queue: str = field(default="", kw_only=True)  # that delivered it
    parts: Sequence[Status] = field(default=(), repr=False, kw_only=True)  # in the callback of a batch
    _progress: _Progress = field(default_factory=_Progress, repr=False, compare=False, kw_only=True)

    def progress(self, text: str) -> None:
        """Shows up to 256 bytes in the job's status. The worker sends the latest text at most once a second."""
        if not isinstance(text, str):
            raise TypeError(f"progress takes a str, not a {type(text).__name__}")
        self._progress.text = cut(text, MAX_PROGRESS)
        if self._progress.on_change:
            self._progress.on_change()

    def _number_header(self, name: str, limit: int) -> int | None:
        """Returns None unless the header has a decimal number from 1 to the limit."""
        text = self.headers.get(name)
        if text and len(text) < 20 and text.isascii() and text.isdigit() and 0 < int(text) <= limit:
            return int(text)
        return None


_job_arguments = operator.itemgetter(*Message.__match_args__, "attempt")


def decode_job(m: dict[str, Any], queue: str) -> Job:
    _convert_fields(m)
    return Job(*_job_arguments(m), queue=queue)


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
    state: State
    ended: bool
    attempts: int
    error: str | None
    result: str | None
    next_attempt: datetime | None
    ended_at: datetime | None
    result_error: str | None = None  # why the handler's result could not be stored
    redriven_to: str | None = None  # the address of the job that a redrive made of a dead one
    superseded_by: int | None = None  # the offset of the job that replaced this expired one
    topic: str | None = None  # a chain can lead to another topic and queue
    queue: str | None = None
    progress: str | None = None
    continued: bool = False  # its handler returned Then or Batch
    chained: bool = False  # a step of a flow has led from the given job to this one
    parts: int | None = None  # of the batch that its handler returned
    parts_ended: int | None = None
    type: str | None = None  # of one of `job.parts`: its header x-job-type, which for a task is its name
    filtered: bool = False  # it is settled because it did not match the queue's filter, and has not run
    binary_result: bytes | None = None  # in place of `result`, if the handler has returned bytes that are not UTF-8

    @classmethod
    def _decode(cls, s: Fields) -> Self:
        parts = s.get("parts")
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
            result_error=s.get("result_error"),
            redriven_to=s.get("redriven_to"),
            superseded_by=s.get("superseded_by"),
            topic=s.get("topic"),
            queue=s.get("queue"),
            progress=s.get("progress"),
            continued=s.get("continued", False),
            chained=s.get("chained", False),
            parts=parts["total"] if parts else None,
            parts_ended=parts["ended"] if parts else None,
            type=s.get("type"),
            filtered=s.get("filtered", False),
            binary_result=None if "result" in s else decode(s, "result"),
        )
