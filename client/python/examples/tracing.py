from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from opentelemetry import propagate, trace

import millrace

tracer = trace.get_tracer("millrace")


class Tracing(millrace.Hook):
    @contextmanager
    def publish(self, topic: str, messages: Sequence[millrace.Outgoing]) -> Iterator[None]:
        with tracer.start_as_current_span(f"send {topic}", kind=trace.SpanKind.PRODUCER):
            for message in messages:
                propagate.inject(message.headers)
            yield

    @contextmanager
    def job(self, job: millrace.Job) -> Iterator[None]:
        parent = propagate.extract({name: value for name, value in job.headers.items() if isinstance(value, str)})
        span = tracer.start_as_current_span(f"process {job.topic}", parent, trace.SpanKind.CONSUMER)
        # These two are not failures, so they are hidden from the span. The worker still gets them.
        with span, suppress(millrace.Snooze, millrace.Release):
            yield
