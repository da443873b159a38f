// The outbox, with node-postgres and the relay. PGHOST names the database, and GATEWAY is millrace-gateway.
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, type ReadableSpan, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Client, drainOutbox, Emit, type MessageOptions, Outbox, RetryIn, TOMBSTONE } from 'millrace-client';
import { tracing } from 'millrace-client/tracing';
import pg from 'pg';

const gateway = process.env.GATEWAY ?? 'millrace-gateway';
const client = new Client();
const outbox = new Outbox();
const db = new pg.Client();
await db.connect();

async function createTable(...flags: string[]): Promise<void> {
  await db.query(execFileSync(gateway, ['outbox', 'schema', ...flags], { encoding: 'utf8' }));
}

async function countRows(): Promise<number | null> {
  return (await db.query('SELECT FROM millrace_outbox')).rowCount;
}

async function relayAll(): Promise<void> {
  const relay = spawn(gateway, ['outbox', 'relay'], { env: { ...process.env, MILLRACE_DATABASE_URL: 'postgres:///postgres' }, stdio: 'inherit' });
  const exited = once(relay, 'exit');
  while (relay.exitCode === null && await countRows()) await sleep(10);
  relay.kill();
  assert.deepEqual(await exited, [0, null]);
}

await createTable();

await test('the relay publishes the committed rows as a client would', async () => {
  const messages: [unknown, MessageOptions][] = [
    [{ é: '\0\ud800', at: new Date() }, { key: 'c-17', id: 'é"', headers: { type: 'sale', raw: Uint8Array.of(255) } }],
    [Uint8Array.of(255, 0), { key: Uint8Array.of(254), id: 'bytes', priority: 'high', jobTimeoutMs: 5000, maxAttempts: 3 }],
    [TOMBSTONE, { key: '', id: 'null', ttlMs: 3_600_000, delayMs: -1 }],
    ['', { id: 'empty' }],
  ];
  await client.ensureQueue('relayed', 'q');
  await db.query('BEGIN');
  await db.query(await outbox.insert('relayed', 'rolled back'));
  await db.query('ROLLBACK');
  for (const [value, options] of messages) {
    await db.query(await outbox.insert('relayed', value, options));
    await client.publish('direct', value, options);
  }
  await relayAll();

  const read = async (topic: string): Promise<Set<object>> => {
    const page = await client.read(topic);
    return new Set(page.messages.map(({ value, key, headers, priority, tombstone }) => ({ value, key, headers, priority, tombstone })));
  };
  const relayed = await read('relayed');
  assert.equal(relayed.size, messages.length);
  assert.deepEqual(relayed, await read('direct'));
});

await test('a delay counts from the insert', async () => {
  const delayMs = 86_400_000;
  await client.ensureQueue('delayed', 'q');
  const earliest = Date.now() + delayMs;
  await db.query(await outbox.insert('delayed', 'later', { id: 'later', delayMs }));
  const latest = Date.now() + delayMs;
  await relayAll();
  const due = Number((await client.status('delayed', 'q', 'later')).nextAttempt);
  assert.ok(earliest <= due && due <= latest, `${earliest} <= ${due} <= ${latest}`);
});

await test('one trace leads from a request through the outbox and a retry to an event', async () => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const traced = new Client({ hook: tracing, logger: { warn: () => undefined } });
  for (const topic of ['orders', 'invoices']) await client.ensureQueue(topic, 'q');
  await trace.getTracer('test').startActiveSpan('request', async request => {
    await db.query(await new Outbox({ hook: tracing }).insert('orders', 'order'));
    request.end();
  });
  await relayAll();

  const billed = new AbortController();
  await traced.work('orders', 'q', job => {
    if (job.attempt === 1) throw new RetryIn(1);
    billed.abort();
    return new Emit({ topic: 'invoices', value: 'invoice' });
  }, { signal: billed.signal });
  const mailed = new AbortController();
  await traced.work('invoices', 'q', () => mailed.abort(), { signal: mailed.signal });

  const spans = exporter.getFinishedSpans();
  const ancestry = (span?: ReadableSpan): unknown[] => {
    if (!span) return [];
    const parent = spans.find(other => other.spanContext().spanId === span.parentSpanContext?.spanId);
    return [...ancestry(parent), [span.name, span.attributes['messaging.millrace.attempt']].join(' ').trim()];
  };
  assert.deepEqual(ancestry(spans.at(-1)), ['request', 'send orders', 'process orders 2', 'send invoices', 'process invoices 1']);
});

await test('drainOutbox publishes each row once, and keeps a refused one', async () => {
  const table = 'app.order';
  await db.query('CREATE SCHEMA app');
  await createTable('--table', table);
  const other = new Outbox({ table });
  for (const id of [undefined, undefined, '', 'taken']) await db.query(await other.insert('drained', 'same', { id }));
  assert.deepEqual([await drainOutbox(db, { table }), await drainOutbox(db, { table })], [4, 0]);
  const { messages } = await client.read('drained');
  assert.equal(new Set(messages.map(message => message.headers['x-message-id'])).size, 4);

  await db.query(await other.insert('drained', 'different', { id: 'taken' }));
  await assert.rejects(drainOutbox(db, { table }), { code: 'ID_CONFLICT' });
  assert.equal((await db.query('SELECT FROM app.order')).rowCount, 1);
});

await test('bad input throws before the commit', async () => {
  for (const table of ['', 'a.b.c', 'x"; --', 'Outbox', 'outbox\n', 'x'.repeat(56)]) assert.throws(() => new Outbox({ table }), /TABLE/);
  for (const topic of ['', '..', 'two words', 'x'.repeat(201)]) await assert.rejects(outbox.insert(topic, 'value'), /topic/);
  for (const [name, value] of Object.entries({ id: 'é'.repeat(128), priority: 'urgent', maxAttempts: 0, delayMs: NaN, delay: 5 })) {
    await assert.rejects(outbox.insert('sales', 'value', { [name]: value }), new RegExp(name));
  }
  await assert.rejects(outbox.insert('sales', undefined), /no JSON form/);
});

await test('the limits of the protocol apply before the commit', async () => {
  const atTheLimits = (excess: number): Record<string, MessageOptions> => ({
    'key': { key: 'é'.repeat(32_767) + 'x'.repeat(excess) },
    'name of a header': { headers: { ['x'.repeat(255 + excess)]: '' } },
    'headers': { id: '1', jobTimeoutMs: 1, maxAttempts: 1, headers: { h: Buffer.alloc(65_481 + excess) } },
    'delayMs': { delayMs: 3650 * 86_400_000 + excess },
  });
  for (const [name, options] of Object.entries(atTheLimits(1))) await assert.rejects(outbox.insert('limits', 'value', options), new RegExp(name));
  await assert.rejects(outbox.insert('limits', Buffer.alloc(50 << 20)), /message/);
  for (const options of Object.values(atTheLimits(0))) await db.query(await outbox.insert('limits', 'value', options));
  assert.equal(await drainOutbox(db), 4);
});

await db.end();
