"""Turns what a handler returned or raised into plain data that settles its job."""

import inspect
import os
import traceback
from base64 import b64decode
from collections.abc import Callable, Iterator
from typing import Literal, NamedTuple

from ._batch import encode_line
from ._durations import encode_duration
from ._emitting import FULL_TOPIC_DELAY, full_topic_refusal
from ._errors import LIMIT_PREFIX, Dead, MillraceError, Release, RetryIn, Snooze, raise_if_failure, without_detail
from ._flows import Batch, Emit, Flow, Step, refuse_steps_in
from ._threads import log
from ._types import Job, cut, encode, to_bytes, to_plain_json

# In bytes.
MAX_RESULT = 1 << 20
MAX_PLAIN_RESULT = 1000  # a larger one is stored apart from its ack
MAX_REASON = 1024
MAX_MESSAGES = 640  # of a reason with a stack trace

MAX_CAUSES = 4


class Outcome(NamedTuple):
    """An item of the settle route, without its receipt."""

    action: Literal["ack", "nack", "snooze", "dead", "release", "extend"]
    result: str | None = None
    result_base64: str | None = None
    result_error: str | None = None
    reason: str | None = None
    delay: str | None = None
    visibility: str | None = None
    progress: str | None = None
    flow: str | None = None  # the member "then", "batch" or "publish", as JSON

    @property
    def size(self) -> int:
        """The characters of the fields that can be large."""
        return len(self.result or self.result_base64 or self.flow or "")

    @property
    def needs_room(self) -> bool:
        """Whether it stores more than a snooze does, so that a limit may refuse it and accept a snooze."""
        result = b64decode(self.result_base64) if self.result_base64 else (self.result or "").encode()
        return self.flow is not None or len(result) > MAX_PLAIN_RESULT


ACK = Outcome("ack")
RELEASE = Outcome("release")


class AsJSON(NamedTuple):
    """A result that is stored as JSON even if it is a string or None."""

    value: object
    dump: Callable[[object], object] | None  # converts the value to JSON data, unless it is that already

    def encode(self) -> str:
        return to_plain_json(self.dump(self.value) if self.dump else self.value)


def task_result(value: object, dump: Callable[[object], object] | None = None) -> object:
    """Returns what a handler gives its worker for the return value of a task."""
    raise_if_failure(value)
    return value if isinstance(value, Flow) else AsJSON(value, dump)


def set_reason(error: BaseException, reason: str) -> None:
    """Replaces the description of an error. Wrapping it would hide its class from hooks."""
    vars(error)["_millrace_reason"] = reason


def label(job: Job) -> str:
    return f"{job.topic}/{job.partition}@{job.offset}, attempt {job.attempt}"


def returned(job: Job, result: object) -> Outcome:
    if result is None:
        return ACK
    raise_if_failure(result)
    if isinstance(result, Flow):
        return Outcome("ack", flow=_encode_flow(job, result))
    value = result.value if isinstance(result, AsJSON) else result
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        raise TypeError("the handler returned a generator, whose code has not run")
    try:
        data = to_bytes(result.encode() if isinstance(result, AsJSON) else value)
        if len(data) <= MAX_RESULT:
            return _ack_with(data)
        problem = f"the result has {len(data)} bytes, and the limit is {MAX_RESULT}"
    except Exception as error:
        refuse_steps_in(value)  # they have no JSON form, so a result that can be encoded has none
        problem = cut(f"the result cannot be encoded: {message_of(error)}", 256)
    log.error("%s: the job is acked without its result: %s", label(job), problem)
    return Outcome("ack", result_error=problem)


def _ack_with(result: bytes) -> Outcome:
    try:
        return Outcome("ack", result=result.decode())
    except UnicodeDecodeError:
        return Outcome("ack", result_base64=encode(result))


def _encode_flow(job: Job, flow: Flow[object]) -> str:
    steps = [_encode_step(job, step) for step in flow.steps]
    if isinstance(flow, Batch):
        *parts, callback = steps
        return f'"batch":{{"parts":[{",".join(parts)}],"callback":{callback}}}'
    if isinstance(flow, Emit):
        return f'"publish":[{",".join(steps)}]'
    return f'"then":[{",".join(steps)}]'


def _encode_step(job: Job, step: Step[object]) -> str:
    if step._prepare:
        step._prepare(job)
    try:
        return encode_line(step, {"topic": step.topic, "queue": step.queue}).decode()
    except MillraceError as error:  # it is too large, which no further attempt can cure
        raise Dead(f"the flow was refused: {error}") from None


def raised(job: Job, error: BaseException) -> Outcome:
    if isinstance(error, Release):
        return RELEASE
    chosen = isinstance(error, Dead | RetryIn | Snooze)
    if not chosen and (refusal := full_topic_refusal(error)):
        log.warning("%s: delayed, without using an attempt: %s", label(job), refusal)
        reason = LIMIT_PREFIX + without_detail(refusal)  # the diagnosis looks for it
        return Outcome("snooze", reason=reason, delay=encode_duration(FULL_TOPIC_DELAY))
    reason = _cut_stack(message_of(error)) if chosen and error.__cause__ is None else describe(error)
    reason = vars(error).pop("_millrace_reason", reason)
    if isinstance(error, Snooze):
        return Outcome("snooze", reason=reason, delay=encode_duration(error.delay))
    log.warning("%s failed: %s", label(job), reason.partition("\n")[0], exc_info=None if chosen else error)
    if isinstance(error, Dead):
        return Outcome("dead", reason=reason)
    return Outcome("nack", reason=reason, delay=encode_duration(error.delay) if isinstance(error, RetryIn) else None)


def _cut_stack(text: str) -> str:
    """Shortens a handler's own reason. A traceback keeps its last frame and the exception, which is at its end."""
    earlier, mark, last = text.rpartition('\n  File "')
    if not mark or len(text.encode(errors="replace")) <= MAX_REASON:
        return cut(text, MAX_REASON)
    end = cut("\n  …" + mark + last, MAX_REASON * 3 // 4)
    return cut(earlier, MAX_REASON - len(end.encode())) + end


def describe(error: BaseException) -> str:
    """Returns the messages of an error and its causes, and then stack frames, innermost first."""
    chain = [error]
    for link in chain:
        chain += [c for c in _causes(link) if all(c is not seen for seen in chain)][: MAX_CAUSES + 1 - len(chain)]
    text = "; caused by ".join(cut(_headline(link), MAX_MESSAGES // len(chain)) for link in chain)
    for frame in dict.fromkeys(frame for link in chain for frame in _frames(link)):
        if len((text + frame).encode()) > MAX_REASON:
            break
        text += frame
    return text


def _causes(error: BaseException) -> list[BaseException]:
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return [*members] if cause is None else [*members, cause]


def _frames(error: BaseException) -> Iterator[str]:
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        if frame.f_globals.get("__package__") != __package__:
            file = "/".join(frame.f_code.co_filename.split(os.sep)[-2:])
            yield cut(f"\n  at {frame.f_code.co_name} ({file}:{line})", 200)


def _headline(error: BaseException) -> str:
    if isinstance(error, Dead | RetryIn | Snooze):
        return message_of(error) or type(error).__name__
    return f"{type(error).__name__}: {message_of(error)}".removesuffix(": ")


def message_of(error: BaseException) -> str:
    try:
        return str(error)
    except BaseException:
        return "(its __str__ failed)"
