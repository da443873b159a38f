"""Tracing with OpenTelemetry. It needs the extra `tracing`.

The spans follow the semantic conventions for messaging, and use the global tracer provider and propagator.
"""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, SpanContext, SpanKind, StatusCode

from ._errors import Dead, MillraceError, Release, Snooze
from ._hook import Hook
from ._outcome import message_of
from ._queues import QUEUE, TYPE_HEADER, TaskCall
from ._types import ID_HEADER, Fields, Job, Outgoing, present

__all__ = ["Tracing"]

_tracer = trace.get_tracer("millrace")
_JOB_CREATION = context.create_key("millrace.job_creation")  # the span context in the running job's headers


class Tracing(Hook):
    """Records a span for each publish and each run of a handler, and carries the trace in the message's headers."""

    @contextlib.contextmanager
    def publish(self, topic: str, messages: Sequence[Outgoing]) -> Iterator[None]:
        """A message that already has a trace context keeps it, and the span links to that."""
        links = []
        untraced = []
        for message in messages:
            if stored := _stored_context(message):
                links.append(Link(stored))
            else:
                untraced.append(message)

        attributes: dict[str, object] = {}
        if len(messages) != 1:
            attributes["messaging.batch.message_count"] = len(messages)
        elif messages[0].id is not None:
            attributes["messaging.message.id"] = str(messages[0].id)

        # By the conventions, a span is a producer only if consumers will refer to it.
        kind = SpanKind.PRODUCER if untraced else SpanKind.CLIENT
        with _span("send", topic, kind, attributes, links):
            for message in untraced:
                headers = dict(message.headers or {})
                propagate.inject(headers)
                message.headers = headers
            yield

    @contextlib.contextmanager
    def job(self, job: Job) -> Iterator[None]:
        """The span is a child of the one that published the job. A snooze or a release is not an error."""
        extracted = _extract(job.headers)
        creation = trace.get_current_span(extracted).get_span_context()
        links = [Link(creation)] if creation.is_valid else []
        attributes = {
            "messaging.destination.subscription.name": job.queue,
            "messaging.destination.partition.id": str(job.partition),
            "messaging.message.id": _text(job.headers.get(ID_HEADER)),
            "messaging.millrace.offset": job.offset,
            "messaging.millrace.attempt": job.attempt,
            "messaging.millrace.task": _task_of(job),
        }
        # Attached, and not only given as the parent, so that the handler also gets the baggage.
        token = context.attach(context.set_value(_JOB_CREATION, creation, extracted))
        try:
            with _span("process", job.topic, SpanKind.CONSUMER, attributes, links):
                yield
        finally:
            context.detach(token)


@contextlib.contextmanager
def _span(operation: str, topic: str, kind: SpanKind, attributes: Fields, links: Sequence[Link]) -> Iterator[None]:
    common = {
        "messaging.system": "millrace",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }
    with _tracer.start_as_current_span(
        f"{operation} {topic}",
        kind=kind,
        attributes={**common, **present(attributes)},
        links=links,
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield
        except Snooze, Release:
            raise
        except BaseException as error:  # also the CancelledError of a job that has timed out
            span.set_attribute("error.type", error.code if isinstance(error, MillraceError) else type(error).__name__)
            span.set_status(StatusCode.ERROR, message_of(error))
            span.record_exception(error)
            raise


def _stored_context(message: Outgoing) -> SpanContext | None:
    """Headers that a handler has copied from its job do not count, so that the message becomes the job's child."""
    if not message.headers:
        return None
    stored = trace.get_current_span(_extract(message.headers)).get_span_context()
    is_copied = stored == context.get_value(_JOB_CREATION)
    return stored if stored.is_valid and not is_copied else None


def _extract(headers: Mapping[Any, str | bytes]) -> context.Context:
    texts = {name: _text(value) for name, value in headers.items() if isinstance(name, str)}
    return propagate.extract(present(texts), context.Context())


def _text(value: str | bytes | None) -> str | None:
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return None if value is None else str(value)


def _task_of(job: Job) -> str | None:
    """Most calls of tasks have their name only in the value."""
    if job.queue == QUEUE:
        with contextlib.suppress(Dead):
            return TaskCall.decode(job.value).task
    return _text(job.headers.get(TYPE_HEADER))
