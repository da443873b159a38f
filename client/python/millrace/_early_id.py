"""IDs of calls that are published after a commit. They exist before their jobs have a position."""

import base64
import contextlib
import hashlib
import re
import time
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import NamedTuple
from urllib.parse import quote, unquote

from ._calls import get, read_message
from ._client import Client
from ._durations import seconds
from ._errors import MillraceError
from ._http import topic_path
from ._queues import QUEUE, PublishOptions
from ._types import ID_HEADER, MAX_ID, Fields, Published, decode

# The seconds before and after its due time in which a call is searched. Most transactions are short.
SEARCH_RADII = 5, 600

# Has Django's result ID, for the worker. In the value, it would make a repeat of an own ID a conflict.
RESULT_HEADER = "x-result-id"

# Has the digest of a Django call from before its hook, if the call has its own ID but no RESULT_HEADER.
DIGEST_HEADER = "x-call-digest"

NOT_PUBLISHED = {"UNKNOWN_JOB", "UNKNOWN_TOPIC", "UNKNOWN_SUBSCRIPTION"}

Period = tuple[int, int]  # Unix seconds


class EarlyID(NamedTuple):
    """The ID of a handle or a result, without a position."""

    queue: str
    token: str  # the message ID
    due_at: int | None  # Unix seconds; None if a generated ID contains that time
    digest: str | None = None  # of the value, if the application chose the message ID, which other calls may have too

    @staticmethod
    def of(queue: str, token: str, options: PublishOptions, value: bytes) -> EarlyID:
        """`options` are those that the application gave, so they have an ID only if it chose one."""
        due_at = int(time.time() + max(0, seconds(options.get("delay") or 0)))
        if "id" in options:
            return EarlyID(queue, token, due_at, digest_of(value))
        return EarlyID(queue, token, due_at if "delay" in options else None)

    @staticmethod
    def parse(text: str) -> EarlyID | None:
        if match := re.fullmatch(r"([\w.-]+):([0-9a-f]{32})", str(text), re.ASCII):
            return EarlyID(match[1], match[2], None)
        match = re.fullmatch(r"([\w.-]+):([\w.~%-]+):([1-8]\d{9})(?:\.([\w-]{6}))?", str(text), re.ASCII)
        if match and len(unquote(match[2]).encode()) <= MAX_ID:
            return EarlyID(match[1], unquote(match[2]), int(match[3]), match[4])
        return None

    def __str__(self) -> str:
        due_at = f":{self.due_at}" if self.due_at else ""
        digest = f".{self.digest}" if self.digest else ""
        return f"{self.queue}:{quote(self.token, safe='')}{due_at}{digest}"

    def locate(self, client: Client, topic: str, may_be_late: bool) -> Published | None:
        """Returns the position of the job, if there is one.

        A call from an outbox may be late by any time. The search for it reads the topic from its due time on.
        """
        if self.due_at is not None:  # by time first, because a later call may have used an own ID again
            if at := self._search(client, topic, self.due_at, may_be_late):
                return at
            at = self._ask_queue(client, topic)
            return at if at and self._is_at(client, topic, at) else None
        at = self._ask_queue(client, topic)
        if at or not may_be_late:
            return at
        created_at = int(self.token[:12], 16) // 1000  # see new_id
        return self._search(client, topic, created_at, may_be_late)

    def locate_recent(self, client: Client, topic: str) -> Published | None:
        """Like `locate` but cheaper, if the call cannot have been published before the topic's id_window."""
        at = self._ask_queue(client, topic)
        if at is None or self._is_at(client, topic, at):
            return at
        return self.locate(client, topic, may_be_late=True)  # another partition may have the same message ID

    def _is_at(self, client: Client, topic: str, at: Published) -> bool:
        """Reports whether a job that has the message ID is this call, and not one with other arguments."""
        if self.digest is None:
            return True
        message = read_message(client, topic, at)
        if message is None:
            return False
        if digest_of(decode(message, "value") or b"") == self.digest:
            return True
        # Django makes the ID before a hook can change the value.
        headers = {h.get("name"): h.get("value", "") for h in message.get("headers", ())}
        result_id: str = headers.get(RESULT_HEADER, "")
        return result_id.endswith(f".{self.digest}") or headers.get(DIGEST_HEADER) == self.digest

    def _ask_queue(self, client: Client, topic: str) -> Published | None:
        """Finds a job that is recent, unfinished, or close to the time in its ID."""
        with _unless_unpublished():
            status = client.status(topic, QUEUE, self.token)
            return Published(status.partition, None if status.ticket else status.offset, status.ticket, status.topic_id)
        return None

    def _search(self, client: Client, topic: str, due_at: int, may_be_late: bool) -> Published | None:
        def distance(event: Fields) -> float:
            return abs(datetime.fromisoformat(event["at"]).timestamp() - due_at)

        with _unless_unpublished():
            for start, end in _periods(due_at, may_be_late):
                query = {"header": f"{ID_HEADER}:{self.token}", "from": f"@{start}", "to": f"@{end}"}
                events = get(client, topic_path(topic, "trace"), query)["events"]
                published = [event for event in events if event["event"] in ("PUBLISHED", "FIRED")]
                for event in sorted(published, key=distance):
                    at = Published(event["partition"], event["offset"])
                    if self._is_at(client, topic, at):
                        return at
        return None


def digest_of(value: bytes) -> str:
    """Django's limit on a result ID leaves room for 36 bits. They only tell apart the calls with one message ID."""
    return base64.urlsafe_b64encode(hashlib.sha256(value).digest()).decode()[:6]


def _periods(due_at: int, may_be_late: bool) -> Iterable[Period]:
    """The later periods double, so a search reads about as much as the topic got while the call waited."""
    now = time.time()
    if not SEARCH_RADII[-1] < due_at < now + SEARCH_RADII[-1]:  # not due yet, or not a time at all
        return
    for radius in SEARCH_RADII:
        yield due_at - radius, due_at + radius
    searched = SEARCH_RADII[-1]
    while may_be_late and due_at + searched < now:
        yield due_at + searched, due_at + 2 * searched
        searched *= 2


@contextlib.contextmanager
def _unless_unpublished() -> Iterator[None]:
    try:
        yield
    except MillraceError as error:
        if error.code not in NOT_PUBLISHED:
            raise
