"""Tracing with OpenTelemetry. It is also the module of a worker's processes."""

import asyncio
import os
import threading
from pathlib import Path

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter, SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind
from test_tasks import WORKER, running

from millrace import Client, Emit, Event, Job, MillraceError, Outgoing, Release, RetryIn, Snooze, Tasks, current_job
from millrace.testing import make_job, working
from millrace.tracing import Tracing

exporter = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("test")
if spans_file := os.environ.get("SPANS_FILE"):
    provider.add_span_processor(BatchSpanProcessor(ConsoleSpanExporter(out=Path(spans_file).open("a"))))  # noqa: SIM115

app = Tasks(Client(hook=Tracing()))


@pytest.fixture(autouse=True)
def forget_spans(millrace_client: Client) -> None:
    exporter.clear()


def named(name: str) -> list[ReadableSpan]:
    return [span for span in exporter.get_finished_spans() if span.name == name]


def ancestry(span: ReadableSpan) -> list[str]:
    """Returns the names of the spans from the root of the trace to this one."""
    if span.parent is None:
        return [span.name]
    spans = {other.context.span_id: other for other in exporter.get_finished_spans() if other.context}
    return [*ancestry(spans[span.parent.span_id]), span.name]


@app.task
async def bill() -> Emit:
    if current_job().attempt == 1:
        raise RetryIn(0, "the database is down")
    return Emit(Event("billed", topic="invoices", headers={"traceparent": current_job().headers["traceparent"]}))


@app.task
def trace_id() -> int:
    return trace.get_current_span().get_span_context().trace_id


def test_a_trace_leads_through_a_retry_to_an_emitted_event() -> None:
    client = Client(hook=Tracing())
    client.ensure_queue("invoices", "mail")
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with tracer.start_as_current_span("request"):
        handle = asyncio.run(bill.using(id="order-42").aenqueue())
    context.detach(token)
    with working(app):
        assert client.wait("tasks.default", "workers", handle.published, timeout=60).state == "acked"

    stop = threading.Event()
    tenants = []

    def mail(job: Job) -> None:
        tenants.append(baggage.get_baggage("tenant"))
        stop.set()

    client.work("invoices", "mail", mail, stop=stop)
    assert tenants == ["acme"]
    (send,), (first, second), (event,) = map(named, ["send tasks.default", "process tasks.default", "process invoices"])
    assert ancestry(first) == ["request", "send tasks.default", "process tasks.default"]
    assert ancestry(event) == [*ancestry(second), "send invoices", "process invoices"]
    assert (send.kind, second.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert send.context and [link.context.span_id for link in second.links] == [send.context.span_id]
    assert (first.status.description, second.status.is_ok) == ("the database is down", True)
    assert first.attributes and first.attributes["error.type"] == "RetryIn"
    assert second.attributes == {
        "messaging.system": "millrace",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "tasks.default",
        "messaging.destination.subscription.name": "workers",
        "messaging.destination.partition.id": "0",
        "messaging.message.id": "order-42",
        "messaging.millrace.offset": handle.published.offset,
        "messaging.millrace.attempt": 2,
        "messaging.millrace.task": "test_tracing.bill",
    }


def test_a_stored_context_is_kept() -> None:
    client = Client(hook=Tracing())
    stored = f"00-{7:032x}-{8:016x}-01"
    given: list[str | bytes] = [stored, stored.encode(), b"\xff"]
    with tracer.start_as_current_span("relay") as relay:
        client.publish_many("rows", [Outgoing("row", headers={"traceparent": parent}) for parent in given])
        client.publish("rows", "row", headers={"traceparent": stored})
    text, binary, invalid, single = (message.headers["traceparent"] for message in client.read("rows").messages)
    assert text == binary == single == stored
    assert trace.format_trace_id(relay.get_span_context().trace_id) in str(invalid)
    many, one = named("send rows")
    assert [link.context.span_id for link in many.links] == [8, 8]
    assert many.attributes and many.attributes["messaging.batch.message_count"] == 3
    assert (many.kind, one.kind) == (SpanKind.PRODUCER, SpanKind.CLIENT)


def test_a_refused_publish_has_the_code_of_its_error() -> None:
    with pytest.raises(MillraceError):
        Client(hook=Tracing()).publish("bad name", "value")
    (span,) = named("send bad name")
    assert span.attributes and span.attributes["error.type"] == "BAD_NAME"


@pytest.mark.parametrize("outcome", [Snooze(1), Release(), ValueError(), asyncio.CancelledError()])
def test_only_failures_are_errors(outcome: BaseException) -> None:
    job = make_job(headers={"traceparent": b"\xff", b"\xff": "binary"})
    with tracer.start_as_current_span("worker"), pytest.raises(type(outcome)), Tracing().job(job):
        raise outcome
    (span,) = named("process test")
    assert span.status.is_ok == isinstance(outcome, Snooze | Release)
    assert span.parent is None


def test_a_worker_process_exports_its_spans_before_it_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SPANS_FILE", str(tmp_path / "spans"))
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
    with running(WORKER, "test_tracing", "--concurrency", "1"), tracer.start_as_current_span("request") as request:
        assert trace_id.enqueue().result(60) == request.get_span_context().trace_id
    assert "test_tracing.trace_id" in (tmp_path / "spans").read_text()
