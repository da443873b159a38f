"""Joins publishes and retries them.

Each topic has one request in flight. What is published meanwhile forms the next one, so joining adds no delay.
The topic's own handlers have a request of their own, because a full topic accepts only theirs.
A call may overtake one that is retried or has many requests, but not if they share a key.
The client adds no message IDs of its own, because each takes memory in the broker for the whole id_window.
"""

import collections
import contextlib
import copy
import itertools
import math
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace

from ._batch import Result, encode_line, send_batch
from ._durations import seconds
from ._emitting import handled_topic
from ._errors import (
    BatchError,
    FinalError,
    MillraceError,
    UnknownOutcomeError,
    not_sent,
    still_unknown,
    unknown_outcome,
)
from ._hook import Hook, publishing
from ._http import POOL_SIZE, Request, Transport, backoff, parse, time_left, time_limit, topic_path
from ._threads import Callback, Threads, log
from ._types import ID, Outgoing, Published, key_bytes

MAX_LINES = 2000
MAX_BYTES = 800 << 10  # below the 1 MiB that nginx allows by default
NO_ID = (None, "")
NOT_TRIED = not_sent("earlier messages used up the timeout")

_numbers = itertools.count()


def _outgoing(values: Iterable[object], ids: Iterable[ID] | None) -> Iterator[Outgoing]:
    if isinstance(values, str | bytes | bytearray | Mapping):
        raise TypeError(f"publish_many takes a list of values, not a {type(values).__name__}")
    if ids is None:
        return (v if isinstance(v, Outgoing) else Outgoing(v) for v in values)
    pairs = zip(values, ids, strict=True)
    return (replace(v, id=id) if isinstance(v, Outgoing) else Outgoing(v, id=id) for v, id in pairs)


def publishing_many(
    hook: Hook | None, topic: str, values: Iterable[object], ids: Iterable[ID] | None
) -> contextlib.AbstractContextManager[Iterable[Outgoing]]:
    """Yields the messages to send. Only a hook needs them all in memory at once."""
    messages = _outgoing(values, ids)
    return contextlib.nullcontext(messages) if hook is None else publishing(hook, topic, list(messages))


class Call:
    """The messages of one publish or publish_many, by index."""

    def __init__(
        self, topic: str, lines: list[bytes], has_id: Sequence[int], message_keys: Set[int] = frozenset()
    ) -> None:
        topic_path(topic, "batch")  # a name that cannot be encoded fails here, in the caller
        self.topic = topic
        self.emitted = handled_topic.get() == topic
        self.key = (topic, self.emitted)  # calls with the same key are joined
        self.lines = lines  # each is dropped once it is stored
        self.has_id = has_id
        self.message_keys = message_keys  # their hashes, which take less memory
        self.number = next(_numbers)
        self.results: list[Result] = [NOT_TRIED] * len(lines)  # of the latest attempts
        self.unsent = list(reversed(range(len(lines))))  # the next one is last
        self.unknown: dict[int, tuple[UnknownOutcomeError, float]] = {}  # the first such attempt, and its start
        self.deadline = 0.0
        self.retrying = False  # a message of its last batch has failed
        self.cancelled = False
        self.on_done: Callback = lambda: None

    @staticmethod
    def of_one(topic: str, message: Outgoing) -> Call:
        keys = set() if message.key is None else {hash(key_bytes(message.key))}
        return Call(topic, [encode_line(message)], [message.id not in NO_ID], keys)

    @staticmethod
    def of_many(topic: str, messages: Iterable[Outgoing]) -> Call:
        """Encodes all messages first, so that an exception means that none is stored. An invalid one fails alone."""
        lines = []
        has_id = bytearray()
        keys = set()
        invalid: dict[int, MillraceError] = {}
        for i, message in enumerate(messages):
            try:
                line = encode_line(message)
                if message.key is not None:
                    keys.add(hash(key_bytes(message.key)))
            except MillraceError as error:
                line = b""
                invalid[i] = error.with_traceback(None)  # its frames hold the value
            except (TypeError, ValueError, RecursionError) as error:
                line = b""
                invalid[i] = MillraceError("BAD_REQUEST", str(error), 400)
            lines.append(line)
            has_id.append(message.id not in NO_ID)
        call = Call(topic, lines, has_id, keys)
        if invalid:
            call.results = [invalid.get(i, NOT_TRIED) for i in range(len(lines))]
            call.unsent = [i for i in call.unsent if i not in invalid]
        return call

    def one(self) -> Published:
        result = self.results[0]
        if isinstance(result, MillraceError):
            raise copy.copy(result) from result.__cause__  # joined calls share the error, but not its traceback
        return result

    def many(self) -> list[Published]:
        published = [result for result in self.results if isinstance(result, Published)]
        if len(published) < len(self.results):
            raise BatchError(self.results)
        return published

    def fail(self, i: int, error: MillraceError, began: float) -> bool:
        """Records a failed attempt, and returns whether another one is safe."""
        if self.emitted:
            error._emitted = True
        if isinstance(error, UnknownOutcomeError):
            self.unknown.setdefault(i, (error, began))
        if i not in self.unknown or error.code == "ID_CONFLICT":  # a conflict applies to the earlier attempt too
            self.results[i] = error
            return True
        self.results[i] = still_unknown(self.unknown[i][0], error)
        return bool(self.has_id[i])


Batch = list[tuple[Call, list[int]]]  # each call, with the indexes of its messages


def _messages_of(batch: Batch) -> list[tuple[Call, int]]:
    return [(call, i) for call, taken in batch for i in taken]


class _Topic:
    """The calls for a topic. One thread at a time sends them."""

    def __init__(self, call: Call) -> None:
        self.name = call.topic
        self.key = call.key
        self.ready = collections.deque([call])
        self.paused: list[Call] = []  # apart, so that a full partition does not hold up the others
        self.paused_keys: set[int] = set()
        self.resume_at = 0.0
        self.waiting_deadline = 0.0  # calls that only wait for their turn do not time out while others make progress
        self.pauses = backoff()
        self.sender = 0  # a thread's identifier
        self.leader: Call | None = call  # until its caller has handed the topic over

    def pause(self, call: Call) -> None:
        self.paused.append(call)
        self.paused_keys.update(call.message_keys)

    def requeue(self, call: Call) -> None:
        """Takes a call that needs another request. It lets the others go first, unless one of them has to follow it."""
        if all(call.message_keys.isdisjoint(other.message_keys) for other in self.ready):
            self.ready.append(call)
        else:
            self.ready.appendleft(call)

    def take(self, now: float) -> Batch:
        if self.paused and now >= self.resume_at:
            self.ready.extendleft(sorted(self.paused, key=lambda call: call.number, reverse=True))
            self.paused.clear()
            self.paused_keys.clear()
        batch: Batch = []
        count = size = 0
        while self.ready:
            call = self.ready[0]
            if not call.retrying:
                call.deadline = max(call.deadline, self.waiting_deadline)
            if call.cancelled or not call.unsent or now > call.deadline:
                self.ready.popleft().on_done()
                continue
            if not self.paused_keys.isdisjoint(call.message_keys):
                self.pause(self.ready.popleft())
                continue
            taken = []
            while call.unsent and count < MAX_LINES:
                size += len(call.lines[call.unsent[-1]])
                if count and size > MAX_BYTES:
                    break
                taken.append(call.unsent.pop())
                count += 1
            if taken:
                batch.append((call, taken))
                self.ready.popleft()
            if call.unsent:
                break
        return batch


class Publisher:
    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._threads = Threads("millrace-publish", limit=4 * POOL_SIZE)
        self._lock = threading.RLock()
        self._arrived = threading.Condition(self._lock)
        self._finished = threading.Condition(self._lock)
        self._topics: dict[tuple[str, bool], _Topic] = {}  # those with unfinished calls

    def close(self) -> None:
        """Waits until every call has its outcome, which its timeout bounds."""
        me = threading.get_ident()  # a signal handler must not wait for the code it interrupted
        with self._lock:
            self._finished.wait_for(lambda: all(topic.sender == me for topic in self._topics.values()))
        self._threads.close()

    def start(self, call: Call) -> None:
        """Sends the messages in the background."""
        try:
            if topic := self._join(call):
                self._hand_over(topic)
        except BaseException:
            self._withdraw(call)
            raise

    def run(self, call: Call) -> Call:
        """Sends the messages and waits. A call that is alone uses the caller's thread, which saves two wake-ups."""
        pending = threading.Lock()
        pending.acquire()
        call.on_done = pending.release
        try:
            topic = self._join(call)
            while topic and pending.locked() and self._step(topic, alone=True):
                pass
            if topic:
                self._hand_over(topic)
            left = max(0, time_left())
            if not pending.acquire(timeout=left if left < threading.TIMEOUT_MAX else -1):
                raise unknown_outcome("the publish timed out")  # another thread may be sending it
        except BaseException:  # such as KeyboardInterrupt or gevent.Timeout
            self._withdraw(call)
            raise
        return call

    def _withdraw(self, call: Call) -> None:
        """Wherever a caller was interrupted, its topic must not be left without a sender."""
        call.cancelled = True
        with self._lock:
            topic = self._topics.get(call.key)
            if topic and topic.leader is call:
                self._hand_over(topic)

    def _join(self, call: Call) -> _Topic | None:
        """Queues the call, and returns its topic if that needs a sender."""
        call.deadline = time.monotonic() + min(self._transport.timeout, time_left())
        with self._lock:
            topic = self._topics.get(call.key)
            if topic is None:
                topic = self._topics[call.key] = _Topic(call)
                topic.sender = threading.get_ident()
                return topic
            if topic.sender == threading.get_ident():  # a signal handler must not wait for the code it interrupted
                return _Topic(call)
            topic.ready.append(call)
            if topic.paused:
                self._arrived.notify_all()
            return None

    def _hand_over(self, topic: _Topic) -> None:
        """Leaves the remaining calls to a background thread."""
        with self._lock:
            topic.sender = 0
            if topic.ready or topic.paused:
                try:
                    self._threads.submit(lambda: self._step_in_background(topic))
                    topic.leader = None
                    return
                except RuntimeError as error:  # no thread can be started
                    for call in [*topic.ready, *topic.paused]:
                        for i in call.unsent:
                            call.fail(i, not_sent(f"Python {error}"), 0)
                        call.on_done()
            if self._topics.get(topic.key) is topic:
                del self._topics[topic.key]
                self._finished.notify_all()

    def _step_in_background(self, topic: _Topic) -> Callback:
        topic.sender = threading.get_ident()
        with time_limit(math.inf):  # a thread may have inherited the context of the caller that started it
            self._step(topic, alone=False)
        return lambda: self._hand_over(topic)

    def _step(self, topic: _Topic, *, alone: bool) -> bool:
        """Sends one batch. A caller's thread may be interrupted, so it declines if there are other calls."""
        with self._lock:
            if not topic.ready:
                self._arrived.wait(topic.resume_at - time.monotonic())
            if alone and len(topic.ready) + len(topic.paused) > 1:
                return False
            began = time.monotonic()
            batch = topic.take(began)
        if batch:
            try:
                results = self._attempt(topic.name, batch)
            except Exception as error:
                if alone:
                    raise
                results = [unknown_outcome(f"the publish failed with {error!r}")] * len(_messages_of(batch))
            self._record(topic, batch, results, began)
        return True

    def _attempt(self, topic: str, batch: Batch) -> list[Result]:
        withheld = self._unsafe_repeats(topic, batch)
        lines = [call.lines[i] for call, taken in batch for i in taken if not withheld or (call, i) not in withheld]
        handler = topic if batch[0][0].emitted else ""
        results = send_batch(self._transport, topic, lines, handler) if lines else []
        if len(results) != len(lines):
            return [unknown_outcome(f"got {len(results)} results for {len(lines)} messages")] * len(_messages_of(batch))
        if not withheld:
            return results
        sent = iter(results)
        return [withheld.get(message) or next(sent) for message in _messages_of(batch)]

    def _unsafe_repeats(self, topic: str, batch: Batch) -> dict[tuple[Call, int], MillraceError]:
        """A message that may be stored is repeated only while the topic remembers its ID."""
        repeats = [(call, i) for call, taken in batch if call.unknown for i in taken if i in call.unknown]
        if not repeats:
            return {}
        try:
            window = parse(self._transport.send_once(Request("GET", topic_path(topic))).body)["settings"]["id_window"]
        except MillraceError as error:
            if error.retriable:
                return dict.fromkeys(_messages_of(batch), not_sent(f"reading id_window failed: {error}"))
            return dict.fromkeys(repeats, error)
        oldest = time.monotonic() - seconds(window) / 2  # the other half is for the repeat to arrive
        forgotten = FinalError("UNAVAILABLE", f"not repeated, because id_window is {window}")
        return {(call, i): forgotten for call, i in repeats if call.unknown[i][1] <= oldest}

    def _record(self, topic: _Topic, batch: Batch, results: list[Result], began: float) -> None:
        now = time.monotonic()
        extended = now + self._transport.timeout
        retries: dict[Call, list[int]] = {call: [] for call, _ in batch}
        cause = None
        answers = iter(results)
        for call, taken in batch:
            for i, result in zip(taken, answers, strict=False):
                if isinstance(result, Published):
                    call.results[i] = result
                    call.lines[i] = b""
                    call.deadline = extended  # a long list does not time out while it makes progress
                    topic.waiting_deadline = extended
                elif call.fail(i, result, began) and self._transport.worth_retrying(result):
                    retries[call].append(i)
                    cause = cause or result
        if cause:
            log.info("retrying a publish to %s: %s", topic.name, cause)
        with self._lock:
            if not topic.paused:
                if cause is None or cause.code == "NOT_SENT":  # the broker skipped it for a neighbour's fault
                    topic.pauses = backoff()
                if cause:
                    topic.resume_at = now + next(topic.pauses) + (1 if cause.status == 429 else 0)
            for call, again in retries.items():
                call.unsent += reversed(again)
                call.retrying = bool(again)
                if again and topic.resume_at < call.deadline:
                    topic.pause(call)
                elif call.unsent and not again:
                    topic.requeue(call)
                else:
                    call.on_done()
