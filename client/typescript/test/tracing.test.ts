// Tracing with OpenTelemetry.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { test } from 'node:test';

import { context, propagation, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, type ReadableSpan, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Client, Emit, Release, RetryIn, Snooze } from 'millrace-client';
import { tracing } from 'millrace-client/tracing';

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const client = new Client({ hook: tracing, logger: { warn: () => undefined } });

function named(name: string): ReadableSpan[] {
  return exporter.getFinishedSpans().filter(span => span.name === name);
}

function idOf(span?: ReadableSpan): string {
  assert.ok(span);
  return span.spanContext().spanId;
}

await test('each run and its event continue the trace, and only a failure is an error', async () => {
  await client.ensureQueue('traced-events', 'q');
  const withTenant = propagation.setBaggage(context.active(), propagation.createBaggage({ tenant: { value: 'acme' } }));
  const { offset } = await context.with(withTenant, () => client.publish('traced', 'job', { id: 'order-42', headers: { 'x-job-type': 'bill' } }));

  const outcomes = [new Snooze(1), new Release(), new RetryIn(1)];
  const billed = new AbortController();
  await client.work('traced', 'q', job => {
    const outcome = outcomes.shift();
    if (outcome) throw outcome;
    billed.abort();
    return new Emit({ topic: 'traced-events', value: 'event', headers: { traceparent: job.headers.traceparent ?? '' } });
  }, { signal: billed.signal });
  const mailed = new AbortController();
  await client.work('traced-events', 'q', () => mailed.abort(propagation.getActiveBaggage()?.getEntry('tenant')?.value), { signal: mailed.signal });
  assert.equal(mailed.signal.reason, 'acme');

  const [send] = named('send traced');
  const runs = named('process traced');
  const [emit] = named('send traced-events');
  const { UNSET, ERROR } = SpanStatusCode;
  assert.deepEqual(runs.map(run => run.status.code), [UNSET, UNSET, ERROR, UNSET]);
  assert.equal(runs[2]?.attributes['error.type'], 'RetryIn');
  for (const run of runs) {
    assert.equal(run.parentSpanContext?.spanId, idOf(send));
    assert.equal(run.links[0]?.context.spanId, idOf(send));
  }
  assert.equal(emit?.parentSpanContext?.spanId, idOf(runs[3]));
  assert.equal(named('process traced-events')[0]?.parentSpanContext?.spanId, idOf(emit));
  assert.deepEqual([send?.kind, runs[3]?.kind], [SpanKind.PRODUCER, SpanKind.CONSUMER]);
  assert.deepEqual(runs[3]?.attributes, {
    'messaging.system': 'millrace',
    'messaging.operation.name': 'process',
    'messaging.operation.type': 'process',
    'messaging.destination.name': 'traced',
    'messaging.destination.subscription.name': 'q',
    'messaging.destination.partition.id': '0',
    'messaging.message.id': 'order-42',
    'messaging.millrace.offset': offset,
    'messaging.millrace.attempt': 2,
    'messaging.millrace.task': 'bill',
  });
});

await test('a stored context is kept', async () => {
  const stored = '00-0123456789abcdef0123456789abcdef-0123456789abcdef-01';
  const relayTrace = await trace.getTracer('test').startActiveSpan('relay', async relay => {
    await client.publishMany('relayed', [stored, Buffer.from(stored), 'invalid'].map(traceparent => ({ value: 'row', headers: { traceparent } })));
    await client.publish('relayed', 'row', { headers: { traceparent: stored } });
    return relay.spanContext().traceId;
  });
  const [text, binary, invalid, single] = (await client.read('relayed')).messages.map(message => message.headers.traceparent);
  assert.deepEqual([text, binary, single], [stored, stored, stored]);
  assert.ok(String(invalid).includes(relayTrace));

  const [many, one] = named('send relayed');
  assert.equal(many?.links.length, 2);
  assert.equal(many.attributes['messaging.batch.message_count'], 3);
  assert.deepEqual([many.kind, one?.kind], [SpanKind.PRODUCER, SpanKind.CLIENT]);
});

await test('CommonJS can load the hook', () => {
  const loaded = createRequire(import.meta.url)('millrace-client/tracing') as { tracing: typeof tracing };
  assert.equal(typeof loaded.tracing.job, 'function');
});
