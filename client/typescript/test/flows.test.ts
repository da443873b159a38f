// Flows, against the broker of client.test.ts.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { test } from 'node:test';

import type * as millrace from 'millrace-client';
import { type ActiveJob, Batch, Client, type ClientOptions, type Status, Then } from 'millrace-client';

const quiet = { logger: { warn: () => undefined } };
const client = new Client(quiet);

/** Runs a worker until the flow of a job with the value 'first' has ended. */
async function outcome(topic: string, handler: (job: ActiveJob) => unknown, options: ClientOptions = {}): Promise<Status> {
  await client.ensureQueue(topic, 'q', { backoff_min: 0, max_attempts: 2 });
  const stop = new AbortController();
  const worker = new Client({ ...quiet, ...options }).work(topic, 'q', handler, { concurrency: 4, signal: stop.signal });
  const status = await client.wait(topic, 'q', await client.publish(topic, 'first'));
  stop.abort();
  await worker;
  return status;
}

await test('the compiler checks steps', async () => {
  interface Order { id: number }
  const order = { value: { id: 7 } };
  const checked: (Then<Order> | Batch<string, Order>)[] = [
    new Then({ ...order, topic: 'shipping', delayMs: 5 }, { also: [{ value: 'audit' }] }),
    new Batch([{ value: 'a', maxAttempts: 1 }], order),
    // @ts-expect-error the successor's value has another type
    new Then({ value: { id: '7' } }),
    // @ts-expect-error a part's value has another type
    new Batch([{ value: 1 }], order),
    // @ts-expect-error the callback's value has another type
    new Batch([{ value: 'a' }], { value: 'album' }),
    // @ts-expect-error a step has no ID
    new Then({ ...order, id: 'a' }),
    // @ts-expect-error a part stays in its topic
    new Batch([{ value: 'a', topic: 'other' }], order),
    // @ts-expect-error a callback cannot expire
    new Batch<string, Order>([], { ...order, ttlMs: 5 }),
    // @ts-expect-error a batch needs a callback
    new Batch<string, Order>([]),
  ];
  assert.equal(checked.length, 9);
  await assert.rejects(client.publish('attempts', 'a', { maxAttempts: 0 }), RangeError);
});

await test('an unknown option of a step fails the job', async () => {
  const status = await outcome('flow-options', () => new Then({ value: 'next', delay: 5 } as millrace.Step));
  assert.deepEqual([status.state, /unknown option: delay/.test(status.error ?? '')], ['dead', true]);
});

await test('a flow of another copy of the package is recognized', async () => {
  const copy = createRequire(import.meta.url)('millrace-client') as typeof millrace;
  assert.notEqual(copy.Then, Then);
  const status = await outcome('flow-copy', job => (job.text() === 'first' ? new copy.Then({ value: 'next' }) : job.text()));
  assert.equal(status.result, 'next');
});

await test('a chain goes on in another topic, and a hook sees its steps', async () => {
  await client.ensureQueue('flow-target', 'other');
  const stop = new AbortController();
  const target = client.work('flow-target', 'other', job => job.headers.from, { signal: stop.signal });
  const status = await outcome('flow-source', () => new Then({ value: 'next', topic: 'flow-target', queue: 'other' }), {
    hook: {
      publish(topic, messages, next) {
        for (const message of messages) message.headers = { from: `the hook for ${topic}` };
        return next();
      },
    },
  });
  stop.abort();
  await target;
  assert.deepEqual([status.topic, status.queue, status.result], ['flow-target', 'other', 'the hook for flow-target']);
});

await test('a callback reads every page', async () => {
  const status = await outcome('flow-pages', job => {
    if (job.text() === 'first') return new Batch([0, 1, 2, 3, 4, 5].map(value => ({ value })), { value: 'callback' });
    if (job.text() === 'callback') return job.parts.map(({ result = '' }) => `${result.charAt(0)}${result.length >> 20}`).join('');
    return job.text().repeat(1 << 20);
  });
  assert.equal(status.result, '011121314151');
});

await test('an error of onProgress ends its wait', async () => {
  await client.ensureQueue('flow-progress', 'q');
  await client.publish('flow-progress', 'a', { id: 'a' });
  const onProgress = (): never => assert.fail('of the callback');
  await assert.rejects(client.wait('flow-progress', 'q', 'a', { onProgress }), /of the callback/);
});

await test('only a callback needs its parts, and it does not run without them', async t => {
  const realFetch = globalThis.fetch;
  const problem = { code: 'BAD_REQUEST', status: 404, detail: 'no such route' };
  const withoutParts: typeof fetch = (input, init) => {
    const url = input instanceof Request ? input.url : input.toString();
    return url.includes('/job/parts') ? Promise.resolve(Response.json(problem, { status: 404 })) : realFetch(input, init);
  };
  globalThis.fetch = withoutParts;
  t.after(() => {
    globalThis.fetch = realFetch;
  });
  const status = await outcome('flow-no-parts', job => (job.text() === 'first' ? new Batch([{ value: 'part' }], { value: 'callback' }) : 'ran'));
  assert.deepEqual([status.state, /cannot read the parts/.test(status.error ?? '')], ['dead', true]);
  const own = await client.publish('flow-no-parts', 'first', { headers: { 'x-parts': '3', 'x-batch': 'mine' } });
  const stop = new AbortController();
  const worker = client.work('flow-no-parts', 'q', () => 'ran', { signal: stop.signal });
  assert.equal((await client.wait('flow-no-parts', 'q', own)).result, 'ran');
  stop.abort();
  await worker;
});

await test('a job that waits at a limit keeps its slot, is logged once, and does not run again', async () => {
  const error = { code: 'QUOTA', status: 429, detail: 'no room', setting: 'its_setting' };
  const events: string[] = [];
  let refusals = 3;
  const limited: typeof fetch = (input, init) => {
    const hasLargeResult = typeof init?.body === 'string' && init.body.includes('xxxxxxxx');
    if (!hasLargeResult || refusals === 0) return fetch(input, init);
    refusals--;
    events.push('refused');
    return Promise.resolve(Response.json({ results: [{ error }] }, { status: 207 }));
  };
  await client.ensureQueue('flow-limit', 'q');
  await client.publish('flow-limit', 'large', { key: 'k' });
  const last = await client.publish('flow-limit', 'small', { key: 'k' });
  const log: string[] = [];
  const stop = new AbortController();
  const worker = new Client({ fetch: limited, logger: { warn: line => log.push(line) } }).work('flow-limit', 'q', job => {
    events.push(job.text());
    return job.text() === 'large' ? 'x'.repeat(2000) : undefined;
  }, { signal: stop.signal });
  await client.wait('flow-limit', 'q', last);
  stop.abort();
  await worker;
  assert.deepEqual(events, ['large', 'refused', 'refused', 'refused', 'small']);
  assert.equal(log.length, 1);
  assert.match(log.join(), /a limit refused the settlement: QUOTA: no room \(its_setting\)/);
});

await test('a snooze at a limit omits the detail, and keeps the lease while it is refused too', async t => {
  const error = { code: 'QUOTA', status: 429, detail: 'no room', setting: 'its_setting' };
  const realNow = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, 'now', () => realNow() + skippedMs);
  const stop = new AbortController();
  const sent: { action: string; reason?: string }[] = [];
  const limited: typeof fetch = (input, init) => {
    if (typeof init?.body !== 'string' || !init.body.includes('"action"')) return fetch(input, init);
    const { items } = JSON.parse(init.body) as { items: typeof sent };
    const hasRoom = ['snooze', 'extend'].every(action => sent.some(item => item.action === action));
    sent.push(...items);
    if (sent.length === 2) skippedMs = 11_000; // the wait is over just when an extension is due
    const results = items.map(item => (item.action === 'extend' ? {} : { error }));
    if (!hasRoom) return Promise.resolve(Response.json({ results }, { status: 207 }));
    stop.abort();
    return fetch(input, init);
  };
  await client.ensureQueue('flow-snooze', 'q', { visibility: '30s' });
  await client.publish('flow-snooze', 'large');
  await new Client({ ...quiet, fetch: limited }).work('flow-snooze', 'q', () => 'x'.repeat(2000), { signal: stop.signal });
  const settlements = sent.filter(item => item.action !== 'extend');
  assert.match(settlements.map(item => item.action).join(), /^ack,ack,snooze(,snooze)+$/);
  assert.equal(sent.length - settlements.length, 1);
  assert.equal(settlements[2]?.reason, 'a limit refused the settlement: QUOTA (its_setting)');
});

await test('a flow inside another value fails the job with advice', async () => {
  const next = new Then({ value: 'next' });
  const cyclic: unknown[] = [];
  cyclic.push(cyclic, next);
  const results = [[next], { a: { b: new Batch([], { value: 'next' }) } }, new Map([['a', next]]), cyclic, new Then({ value: next })];
  for (const [i, result] of results.entries()) {
    const status = await outcome(`flow-nested-${i}`, job => (job.text() === 'first' ? result : undefined));
    assert.deepEqual([status.state, status.attempts], ['dead', 1]);
    assert.match(String(status.error), /return only one/);
  }
});

await test('a step or result that no topic allows is refused before it is encoded', async () => {
  const value = new ArrayBuffer(500_000_000); // its pages are never touched
  const step = await outcome('flow-huge-step', () => new Then({ value }));
  assert.deepEqual([step.state, step.attempts], ['dead', 1]);
  assert.match(String(step.error), /the flow was refused: TOO_LARGE/);
  const result = await outcome('flow-huge-result', () => value);
  assert.equal(result.state, 'acked');
  assert.match(String(result.resultError), /TOO_LARGE/);
});

await test('a part has its type', async () => {
  const batch = new Batch([{ value: 'part', headers: { 'x-job-type': 'resize' } }], { value: 'callback' });
  const status = await outcome('flow-part-type', job => (job.text() === 'first' ? batch : job.parts[0]?.type));
  assert.equal(status.result, 'resize');
});
