// The example hook for OpenTelemetry.
import assert from 'node:assert/strict';
import { test } from 'node:test';

import { SpanStatusCode } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Client, Release, RetryIn, Snooze } from 'millrace-client';

import { tracing } from '../examples/tracing.js';

await test('each run continues the trace, and only a failure is an error', async () => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const client = new Client({ hook: tracing, logger: { warn: () => undefined } });
  await client.publish('traced', 'event');

  const outcomes = [new Snooze(1), new Release(), new RetryIn(1)];
  const stop = new AbortController();
  await client.work('traced', 'q', () => {
    const outcome = outcomes.shift();
    if (outcome) throw outcome;
    stop.abort();
  }, { signal: stop.signal });

  const [send, ...runs] = exporter.getFinishedSpans();
  const { UNSET, ERROR } = SpanStatusCode;
  assert.equal(send?.name, 'send traced');
  assert.deepEqual(runs.map(run => run.status.code), [UNSET, UNSET, ERROR, UNSET]);
  for (const run of runs) assert.equal(run.parentSpanContext?.spanId, send.spanContext().spanId);
});
