// What only TypeScript's workMany has. The behavior suite has the rules that all clients share.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { EventEmitter, once } from 'node:events';
import { test } from 'node:test';

import { Client, Dead, type SetHandler } from 'millrace-client';

const span = new AsyncLocalStorage<string>();
const ended: string[] = [];
const client = new Client({
  logger: { warn: () => undefined },
  hook: { job: (job, next) => span.run(job.text(), next).then(() => ended.push(`${job.text()}: ok`), () => ended.push(`${job.text()}: failed`)) },
});

/** Runs two jobs in one set, and returns their states. */
async function runSet(topic: string, handler: SetHandler): Promise<string[]> {
  await client.ensureQueue(topic, 'q', { backoff_min: '1h', backoff_max: '1h', visibility: '3s' });
  const jobs = await client.publishMany(topic, [{ value: 'a', key: 'k' }, { value: 'b', key: 'k' }]);
  const stop = new AbortController();
  await client.workMany(topic, 'q', (set, signal) => {
    stop.abort();
    return handler(set, signal);
  }, { size: 2, waitMs: 3_600_000, drainTimeoutMs: 3_600_000, signal: stop.signal });
  return Promise.all(jobs.map(async job => (await client.status(topic, 'q', job)).state));
}

await test('a hook surrounds each job, but not the set', async () => {
  const states = await runSet('sets-hook', () => {
    assert.equal(span.getStore(), undefined);
    return ['sent', new Dead('no address')];
  });
  assert.deepEqual(states, ['acked', 'dead']);
  assert.deepEqual(ended.sort(), ['a: ok', 'b: failed']);
});

await test('anything but one outcome for each job fails all', async () => {
  assert.deepEqual(await runSet('sets-short', () => [undefined]), ['retrying', 'retrying']);
  assert.deepEqual(await runSet('sets-text', () => 'ab' as never), ['retrying', 'retrying']);
});

await test('a rejected promise fails its job, also through allSettled', async () => {
  const promises = () => [Promise.resolve(), Promise.reject(new Error('refused'))];
  assert.deepEqual(await runSet('sets-promises', promises), ['acked', 'retrying']);
  assert.deepEqual(await runSet('sets-settled', () => Promise.allSettled(promises())), ['acked', 'retrying']);
});

await test('allSettled fails a job for any reason, and its results are those of the promises', async () => {
  // eslint-disable-next-line @typescript-eslint/prefer-promise-reject-errors -- some libraries reject with plain objects
  const refused = () => Promise.reject({ code: 503 });
  assert.deepEqual(await runSet('sets-reason', () => Promise.allSettled([Promise.resolve(new Dead('no address')), refused()])), ['dead', 'retrying']);
});

await test('outcomes for a reordered array fail all', async () => {
  const reversed: SetHandler = jobs => jobs.reverse().map(job => (job.text() === 'a' ? new Dead('no address') : undefined));
  assert.deepEqual(await runSet('sets-reversed', reversed), ['retrying', 'retrying']);
  assert.deepEqual(await runSet('sets-sorted', jobs => void jobs.reverse()), ['acked', 'acked']);
});

await test('the signal of a set aborts once all its jobs are cancelled', async () => {
  const seen: boolean[] = [];
  await runSet('sets-cancel', async (jobs, signal) => {
    for (const job of jobs) {
      await Promise.all([once(job.signal, 'abort'), client.cancel(job.topic, 'q', { partition: job.partition, offset: job.offset })]);
      seen.push(signal.aborted);
    }
  });
  assert.deepEqual(seen, [false, true]);
});

await test('workMany refuses invalid options, and warns of settings that work against sets', async () => {
  for (const options of [{ size: 0 }, { size: 1001 }, { waitMs: -1 }, { concurrency: 0 }, { size: 1000, concurrency: 101 }]) {
    await assert.rejects(client.workMany('sets-warn', 'q', () => undefined, options), RangeError);
  }
  await client.ensureQueue('sets-warn', 'q', { max_attempts: 1, max_in_flight: 2 });
  const stop = new AbortController();
  const warnings: string[] = [];
  const warn = (line: string): void => {
    if (warnings.push(line) === 2) stop.abort();
  };
  await new Client({ logger: { warn } }).workMany('sets-warn', 'q', () => undefined, { signal: stop.signal });
  assert.deepEqual(warnings, [
    'millrace: queue q has max_attempts=1, so one error dead-letters a whole set',
    'millrace: queue q has max_in_flight=2, so sets of 100 jobs may not fill',
  ]);
});

/** One job arrives alone, and thirty more while it runs. Settlements can be held until the second set starts. */
async function sizesUnderBacklog(topic: string, holdSettlements: boolean): Promise<number[]> {
  const events = new EventEmitter();
  const [slotsFull, secondSet] = [once(events, 'slotsFull'), once(events, 'secondSet')];
  let arrived = 0;
  const worker = new Client({
    token: process.env.MILLRACE_TOKEN,
    fetch: async (url, init) => {
      if (holdSettlements && (url as URL).pathname.endsWith('/settle')) await secondSet;
      return fetch(url, init);
    },
    hook: {
      job: (_, next) => {
        if (++arrived === 10) setTimeout(() => events.emit('slotsFull'), 10); // after the timer of their set
        return next();
      },
    },
  });
  await client.ensureTopic(topic, { partitions: 1 });
  await client.publish(topic, 'alone');
  const sizes: number[] = [];
  const stop = new AbortController();
  await worker.workMany(topic, 'q', async jobs => {
    if (sizes.length > 0) events.emit('secondSet');
    else await Promise.all([client.publishMany(topic, Array.from({ length: 30 }, (_, value) => ({ value }))), slotsFull]);
    sizes.push(jobs.length);
    if (sizes.reduce((sum, size) => sum + size) === 31) stop.abort();
  }, { size: 10, waitMs: 0, signal: stop.signal });
  return sizes;
}

await test('under a backlog, sets become full again', async () => {
  assert.deepEqual(await sizesUnderBacklog('sets-backlog', false), [1, 10, 10, 10]);
});

await test('an unanswered settlement does not stop the next set', async () => {
  assert.deepEqual((await sizesUnderBacklog('sets-unanswered', true)).slice(0, 2), [1, 9]);
});
