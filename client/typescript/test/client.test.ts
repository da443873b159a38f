// What only the TypeScript client has. make sdk-test runs this against a broker with authentication.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { constants } from 'node:buffer';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { type BatchError, Client, Dead, type Hook, type Job, Outbox, Release, Snooze, TOMBSTONE } from 'millrace-client';

import './admin.test.js';
import './emit.test.js';
import './flows.test.js';
import './sets.test.js';
import './tracing.test.js';
import './transport.test.js';

const warnings: string[] = [];
const client = new Client({ urls: process.env.MILLRACE_URL ?? '', logger: { warn: line => warnings.push(line) } });

await test('values, keys and headers', async () => {
  const key = Buffer.of(0xff);
  await client.publish('values', { é: [1, null] }, { key, id: '"é"', headers: { 'a:b': 'é', c: key }, priority: 'low' });
  const [m] = (await client.read('values')).messages;
  assert.deepEqual([m?.text(), m?.key, m?.priority], ['{"é":[1,null]}', key, 'low']);
  assert.deepEqual(m?.headers, { 'x-message-id': '"é"', 'a:b': 'é', c: key });
});

await test('a message that the topic allows is published, read and worked', async () => {
  const value = Buffer.alloc(13_000_000, 'x'); // more than a batch may have, once it is in base64
  await client.ensureTopic('large', { partitions: 1, max_message_bytes: 14_000_000 });
  await client.ensureQueue('large', 'q');
  const published = await client.publishMany('large', [{ value: 'a' }, { value, id: 'x' }, { value: 'b' }]);
  assert.deepEqual(published.map(p => p.offset), [0, 1, 2]);
  const repeat = await client.publish('large', value, { id: 'x' });
  assert.ok(repeat.duplicate);
  const [m] = (await client.read('large', { start: 1 })).messages;
  assert.ok(m && value.equals(m.value));
  const stop = new AbortController();
  const worker = client.work('large', 'q', job => job.value.length, { signal: stop.signal });
  const { result } = await client.wait('large', 'q', repeat);
  stop.abort();
  await worker;
  assert.equal(result, '13000000');
});

await test('a value that no topic allows is refused before it is encoded', async () => {
  const refusal = { code: 'TOO_LARGE', detail: /no topic accepts/ };
  const length = (50 << 20) + 1;
  const unencodable = new ArrayBuffer(constants.MAX_STRING_LENGTH); // its pages are never touched
  for (const value of [unencodable, 'x'.repeat(length), 'é'.repeat(length / 2 + 1)]) {
    await assert.rejects(client.publish('huge', value), refusal);
    await assert.rejects(client.ensureSchedule('huge', 's', value, { everyMs: 60_000 }), refusal);
    await assert.rejects(new Outbox().insert('huge', value), { name: 'RangeError', message: refusal.detail });
    await assert.rejects(client.publishMany('huge', [{ value }, { value: 'small' }]), ({ results }: BatchError) => {
      assert.deepEqual(results.map(result => ('code' in result ? result.code : 'stored')), ['TOO_LARGE', 'stored']);
      return true;
    });
  }
  await assert.rejects(client.publish('huge', ['x'.repeat(length)]), refusal);
  const beyondAnyString = { toJSON: () => 'x'.repeat(constants.MAX_STRING_LENGTH + 1) };
  await assert.rejects(client.publish('huge', beyondAnyString), refusal);
});

await test('every character of a text arrives', async () => {
  const texts = ['', 'é', 'a\n', ...Array.from({ length: 128 }, (_, code) => String.fromCharCode(code))];
  await client.ensureTopic('characters', { partitions: 1 });
  await client.publishMany('characters', texts.map(text => ({ value: text, key: text })));
  const { messages } = await client.read('characters');
  assert.deepEqual(messages.map(m => [m.key, m.text(), m.tombstone]), texts.map(text => [text, text, false]));
});

await test('a stream takes one request and one parse for thousands', async t => {
  await client.publishMany('thousands', Array.from({ length: 3000 }, (_, value) => ({ value })));
  const parse = t.mock.method(JSON, 'parse');
  const pages = [await client.read('thousands'), (await client.follow('thousands').next()).value];
  assert.deepEqual(pages.map(page => page?.messages.length), [3000, 3000]);
  assert.equal(parse.mock.calls.filter(call => call.arguments[0].includes('"thousands"')).length, 2);
});

await test('a job of a deleted topic is unknown', async () => {
  await client.ensureQueue('again', 'q');
  const old = await client.publish('again', 'old');
  const seen = await client.status('again', 'q', old);
  await client.request('DELETE', '/v1/topics/again');
  await client.ensureQueue('again', 'q');
  assert.equal((await client.status('again', 'q', await client.publish('again', 'new'))).state, 'ready');
  await assert.rejects(client.status('again', 'q', old), { code: 'UNKNOWN_JOB' });
  await assert.rejects(client.wait('again', 'q', seen, { signal: AbortSignal.timeout(30_000) }), { code: 'UNKNOWN_JOB' });
});

await test('a new filter is applied to the backlog, and a handler sees the header that it has read', async () => {
  await client.ensureQueue('backlog', 'q');
  const unwanted = await client.publish('backlog', 'unwanted', { headers: { type: 'b' } });
  await client.request('POST', '/v1/topics/backlog/messages?header=type:a&header=type:b&header=x:1&header=x:2', {});
  const match = 'type=a,c.*';
  await client.ensureQueue('backlog', 'q', {}, { match });
  assert.equal((await client.wait('backlog', 'q', unwanted, { signal: AbortSignal.timeout(30_000) })).state, 'dead');
  const { acked, filtered, ready } = await client.describeQueue('backlog', 'q');
  assert.deepEqual([acked, filtered, ready], [0, 0, 1]);
  assert.equal(await client.filterBacklog('backlog', 'q'), 0);
  const stop = new AbortController();
  const seen: unknown[] = [];
  const handle = ({ headers }: Job): void => {
    seen.push(headers.type, headers.x);
    stop.abort();
  };
  await client.work('backlog', 'q', handle, { match, signal: stop.signal });
  assert.deepEqual(seen, ['a', '2']);
  await assert.rejects(client.ensureQueue('backlog', 'q', {}, { match: 'type=a,c.#' }), /probably mean type=a,c\.\*/);
});

await test('ensureQueue changes only the given settings', async () => {
  await client.ensureQueue('ensure', 'eu/a b', { max_attempts: 2, ordered: true });
  await client.ensureQueue('ensure', 'eu/a b', { max_attempts: 3 });
  const { settings } = (await client.request('GET', '/v1/topics/ensure/queues/eu%2Fa%20b')) as { settings: Record<string, string> };
  assert.deepEqual([settings.max_attempts, settings.ordered], ['3', 'yes']);
});

await test('ensureQueue sets, keeps and removes a filter', async () => {
  const steps = [['type=a', 'type=a'], [undefined, 'type=a'], ['type=b*', 'type=b*'], ['-', undefined]];
  for (const [index, [match, expected]] of steps.entries()) {
    await client.ensureQueue('filter', 'q', { max_attempts: index + 1 }, { match });
    const queue = (await client.request('GET', '/v1/topics/filter/queues/q')) as { match?: string };
    assert.equal(queue.match, expected);
  }
});

await test('a declaration with a revision is complete', async () => {
  await client.ensureQueue('kept', 'q', { dead_expired: true }, { match: 'type=a' });
  await client.ensureQueue('kept', 'q', { max_attempts: 3 });
  assert.equal((await client.describeQueue('kept', 'q')).match, 'type=a');
  await client.ensureQueue('kept', 'q', { max_attempts: 3 }, { revision: 1 });
  assert.equal((await client.describeQueue('kept', 'q')).match, undefined);
  assert.match(warnings.splice(0).filter(line => line.includes('of kept')).join('\n'), /^[^\n]*remove or move messages: dead_expired=yes$/);
});

await test('an older revision works and changes nothing', async () => {
  assert.equal(await client.ensureQueue('revised', 'q', {}, { match: 'type=a,b', revision: 2 }), 2);
  assert.equal(await client.ensureSchedule('revised', 's', '', { cron: '@yearly', revision: 2 }), 2);
  assert.equal(await client.ensureQueue('revised', 'q', {}, { match: 'type=a', revision: 1 }), 2);
  assert.equal(await client.ensureSchedule('revised', 's', '', { everyMs: 1000, revision: 1 }), 2);
  assert.equal(warnings.splice(0).filter(line => line.includes('revision 2 is in force')).length, 2);
  await assert.rejects(client.ensureQueue('revised', 'q', {}, { revision: 0 }), RangeError);
  const job = await client.publish('revised', 'new', { headers: { type: 'b' } });
  const stop = new AbortController();
  await client.work('revised', 'q', () => stop.abort(), { match: 'type=a', revision: 1, signal: stop.signal });
  assert.equal((await client.status('revised', 'q', job)).state, 'acked');
});

await test('a Date is a position', async () => {
  await client.publish('dates', 'a');
  const [past, future] = [new Date(Date.now() - 3_600_000), new Date(Date.now() + 3_600_000)];
  assert.equal((await client.read('dates', { start: past })).messages.length, 1);
  assert.equal((await client.read('dates', { start: future })).messages.length, 0);
  await client.ensureQueue('dates', 'q', {}, { start: future });
  assert.deepEqual((await client.rewindQueue('dates', 'q', past, { preview: true })).time, past);
  await assert.rejects(client.read('dates', { start: new Date(NaN) }), /start: the Date is invalid/);
});

await test('rewindQueue previews and replays', async () => {
  await client.ensureQueue('rewind', 'q');
  const job = await client.publish('rewind', 'a');
  await client.request('POST', '/v1/topics/rewind/queues/q/purge');
  for (const [preview, state] of [[true, 'expired'], [false, 'ready']] as const) {
    const { partitions } = await client.rewindQueue('rewind', 'q', new Date(1000), { preview });
    assert.deepEqual(partitions, [{ partition: 0, from: 0, messages: 1, waiting: 0 }]);
    assert.equal((await client.status('rewind', 'q', job)).state, state);
  }
  for (const [preview, state] of [[true, 'ready'], [false, 'expired']] as const) {
    assert.deepEqual(await client.withdrawRewind('rewind', 'q', { preview }), { waiting: 0, messages: 1 });
    assert.equal((await client.status('rewind', 'q', job)).state, state);
  }
});

await test('the cursor of a deleted topic is refused', async () => {
  await client.publish('cursor', 'old');
  const { cursor } = await client.read('cursor');
  await client.request('DELETE', '/v1/topics/cursor');
  await client.publish('cursor', 'new');
  await assert.rejects(client.read('cursor', { cursor }), { code: 'OFFSET_OUT_OF_RANGE' });
});

await test('bad arguments', async () => {
  for (const urls of ['', 'localhost:7680', 'http://a:b@localhost']) assert.throws(() => new Client(urls), TypeError);
  assert.throws(() => new Client({ timeoutMs: 0 }), RangeError);
  assert.throws(() => new Client({ token: 'two\nlines' }), TypeError);
  assert.throws(() => new Snooze(NaN), TypeError);
  await assert.rejects(client.request('GET', 'v1/topics'), /must start/);
  await assert.rejects(client.publish('bad', undefined), /no JSON form/);
  await assert.rejects(client.publish('bad', 'a', { delay: 5 } as object), /unknown option: delay/);
  await assert.rejects(client.ensureQueue('bad', '..'), TypeError);
  await assert.rejects(client.work('bad', 'q', String, { concurrency: 0 }), RangeError);
  await assert.rejects(client.work('bad', 'q', {} as never), TypeError);
  await assert.rejects(new Client({ token: 'wrong' }).work('bad', 'q', String), { code: 'UNAUTHENTICATED' });
});

await test('a signal ends a wait', async () => {
  await client.ensureQueue('signal', 'q');
  const job = await client.publish('signal', 'a', { delayMs: 3_600_000 });
  await assert.rejects(client.wait('signal', 'q', job, { signal: AbortSignal.timeout(50) }), { name: 'TimeoutError' });
  await assert.rejects(client.follow('signal', { signal: AbortSignal.timeout(50) }).next(), { name: 'TimeoutError' });
  await client.work('signal', 'q', String, { signal: AbortSignal.abort() });
});

await test('unusual ends of handlers', async () => {
  const ends = [{ a: 1 }, 1n, 'x'.repeat(2 ** 20 + 1), new Error('😀'.repeat(1_000_000))];
  await client.ensureQueue('ends', 'q', { max_attempts: 1 });
  const jobs = await Promise.all(ends.map((_, i) => client.publish('ends', i)));
  const stop = new AbortController();
  const working = client.work('ends', 'q', job => {
    const end = ends[job.json() as number];
    if (end instanceof Error) throw end;
    return end;
  }, { signal: stop.signal });
  const statuses = await Promise.all(jobs.map(job => client.wait('ends', 'q', job)));
  stop.abort();
  await working;
  assert.deepEqual(statuses.map(s => s.result ?? s.state), ['{"a":1}', 'acked', 'acked', 'dead']);
  assert.match(statuses[3]?.error ?? '', /Error: 😀/);
  assert.equal(warnings.filter(line => line.includes('without its result')).length, 2);
});

await test('a worker does not recreate a deleted queue', async () => {
  await client.publish('deleted', 'a');
  const handler = () => client.request('DELETE', '/v1/topics/deleted/queues/q');
  await assert.rejects(client.work('deleted', 'q', handler), { code: 'UNKNOWN_SUBSCRIPTION' });
});

await test('SIGTERM drains all workers', async () => {
  const job = await client.publish('drain', 'a');
  const signalled = new Promise(resolve => process.once('SIGTERM', resolve));
  let started = 0;
  const takes = (ms: number) => async ({ signal }: Job) => {
    if (++started === 2) process.kill(process.pid, 'SIGTERM');
    await signalled;
    await sleep(ms, undefined, { signal });
  };
  await Promise.all([client.work('drain', 'brief', takes(100)), client.work('drain', 'endless', takes(3_600_000), { drainTimeoutMs: 100 })]);
  const statuses = await Promise.all(['brief', 'endless'].map(queue => client.status('drain', queue, job)));
  assert.deepEqual(statuses.map(s => [s.state, s.attempts]), [['acked', 1], ['ready', 0]]);
  assert.equal(process.listenerCount('SIGTERM'), 0);
});

await test('a hung job is cancelled with its lease', async () => {
  await client.ensureQueue('hung', 'q', { visibility: '500ms', backoff_min: '0', max_attempts: 0 });
  await client.publish('hung', 'a');
  const stop = new AbortController();
  const handler = ({ attempt, signal }: Job) => (attempt === 1 ? sleep(3_600_000, undefined, { signal }) : stop.abort());
  await client.work('hung', 'q', handler, { extendForMs: 500, signal: stop.signal });
});

await test('a value is stored as its JSON', async () => {
  const values = [[null], new Date(0), { toJSON: () => '1.10' }, ['\ud800'], ['\n\u2028\0'], {}, 1.5];
  await client.publishMany('json', values.map(value => ({ value, key: 'k' })));
  assert.deepEqual((await client.read('json')).messages.map(m => m.text()), values.map(value => JSON.stringify(value)));
});

await test('only a tombstone deletes a key', async () => {
  await assert.rejects(client.publish('tombstones', null, { key: 'k' }), /TOMBSTONE/);
  await client.publish('tombstones', TOMBSTONE, { key: 'k' });
  await client.publish('tombstones', null);
  const stored = (await client.read('tombstones')).messages.map(m => [m.key, m.tombstone, m.text()]);
  assert.deepEqual(new Set(stored), new Set([['k', true, ''], [undefined, false, 'null']]));
});

await test('a returned failure counts as thrown', async () => {
  let seen = 0;
  const watched = new Client({ logger: { warn: () => undefined }, hook: { job: (_, next) => next().catch(() => seen++) } });
  const job = await client.publish('returned', 'a');
  const failures = [[new Dead('bad'), 'dead'], [new Error(), 'dead'], [Release, 'dead'], [new Snooze(600_000), 'retrying']] as const;
  for (const [number, [failure, state]] of failures.entries()) {
    for (const kind of ['plain', 'watched', 'set']) {
      const queue = `${number}-${kind}`;
      const stop = new AbortController();
      const handler = (): never => {
        stop.abort();
        return failure as never;
      };
      await client.ensureQueue('returned', queue, { max_attempts: 1 });
      if (kind === 'set') await client.workMany('returned', queue, handler, { signal: stop.signal });
      else await (kind === 'plain' ? client : watched).work('returned', queue, handler, { signal: stop.signal });
      assert.equal((await client.status('returned', queue, job)).state, state, queue);
    }
  }
  assert.equal(seen, failures.length);
});

await test('a blocked event loop keeps its leases, but not beyond the timeout', async () => {
  const block = async (topic: string, visibility: number, timeoutMs: number) => {
    await client.ensureQueue(topic, 'q', { visibility, max_attempts: 1 });
    const jobs = await client.publishMany(topic, [{ value: 'blocks', key: 'k' }, { value: 'waits', key: 'k' }]);
    const stop = new AbortController();
    const working = client.work(topic, 'q', job => {
      if (job.text() === 'blocks') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, visibility + 2000);
    }, { concurrency: 2, timeoutMs, signal: stop.signal });
    const statuses = await Promise.all(jobs.map(job => client.wait(topic, 'q', job)));
    stop.abort();
    await working;
    return statuses.map(({ state, error }) => error ?? state);
  };
  assert.deepEqual(await block('blocked', 6000, 0), ['acked', 'acked']);
  assert.match((await block('blocked-too-long', 2000, 500))[0] ?? '', /lease lost/);
});

await test('a handler that blocks beyond its timeout keeps no other lease', async () => {
  await client.ensureQueue('stuck', 'q', { visibility: 2000, max_attempts: 0, backoff_min: 600_000, backoff_max: 600_000 });
  const [, unstarted] = await client.publishMany('stuck', [{ value: 'blocks', key: 'k' }, { value: 'waits', key: 'k' }]);
  const awaitExpiry = `
    const client = new (require('millrace-client').Client)();
    const leased = async () => (await client.status('stuck', 'q', ${JSON.stringify(unstarted)})).state === 'leased';
    (async () => {
      while (await leased()) await new Promise(resolve => setTimeout(resolve, 100));
      process.exit();
    })();`;
  const stop = new AbortController();
  let exitCode: number | null = null;
  await client.work('stuck', 'q', () => {
    stop.abort();
    exitCode = spawnSync(process.execPath, ['--input-type=commonjs', '-e', awaitExpiry], { timeout: 30_000 }).status;
  }, { concurrency: 2, timeoutMs: 500, signal: stop.signal });
  assert.equal(exitCode, 0);
});

await test('a finished job keeps its lease while other code blocks the event loop', async () => {
  await client.ensureQueue('finished', 'q', { visibility: 6000, max_attempts: 1 });
  const job = await client.publish('finished', 'a');
  const stop = new AbortController();
  await client.work('finished', 'q', () => {
    stop.abort();
    // As another queue's handler would, after this one has returned and before its outcome is sent.
    setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 8000));
  }, { signal: stop.signal });
  assert.equal((await client.status('finished', 'q', job)).state, 'acked');
});

await test('a call is typed, needs no right to read, and ends with its caller', async () => {
  await client.ensureQueue('calls', 'q');
  const givenUp = new AbortController();
  const abandoned = client.ask('calls', 'q', 0, { timeoutMs: 3_600_000, signal: givenUp.signal });
  const [question] = (await client.follow('calls').next()).value?.messages ?? [];
  givenUp.abort();
  await assert.rejects(abandoned, { name: 'AbortError' });
  assert.equal((await client.wait('calls', 'q', String(question?.headers['x-message-id']))).state, 'cancelled');

  const caller = new Client({ token: process.env.CALLER_TOKEN });
  const calls: Promise<number>[] = []; // so many that their streams are replaced
  for (let n = 0; n < 40; n++) {
    calls.push(caller.ask('calls', 'q', n, { returns: Number }));
    await sleep(10);
  }
  const stop = new AbortController();
  const working = client.work('calls', 'q', job => 2 * (job.json() as number), { signal: stop.signal });
  assert.deepEqual(await Promise.all(calls), calls.map((_, n) => 2 * n));
  const text: string = await caller.ask('calls', 'q', 2, { returns: 'text' });
  assert.equal(text, '4');
  await assert.rejects(caller.ask('calls', 'q', 'no JSON'), { name: 'CallError', state: 'dead', detail: /^SyntaxError/ });
  await assert.rejects(caller.read('calls'), { code: 'DENIED' });
  stop.abort();
  await working;
});

await test('computed durations', async () => {
  await client.ensureQueue('durations', 'a b', { visibility: 1999.5 });
  const { settings } = (await client.request('GET', '/v1/topics/durations/queues/a b')) as { settings: Record<string, string> };
  assert.equal(settings.visibility, '2s');
  const job = await client.publish('durations', 'a', { delayMs: -0.5, ttlMs: -20 });
  assert.equal((await client.wait('durations', 'a b', job)).state, 'expired');
  await client.read('durations', { waitMs: -1 });
  await assert.rejects(client.publish('durations', 'a', { delayMs: NaN }), /delayMs: NaN/);
});

await test('both forms of a topic ID work, and a malformed position fails alone', async () => {
  await client.ensureQueue('positions', 'q');
  const job = await client.publish('positions', 'a', { ttlMs: 1 });
  const topicId = BigInt(job.topicId ?? 0).toString(16).padStart(16, '0');
  const jobs = [job, { ...job, topicId }, { partition: -1, offset: 0 }, { partition: 0, offset: 0, topic_id: '1' }];
  const waits = await Promise.allSettled(jobs.map(position => client.wait('positions', 'q', position)));
  assert.deepEqual(waits.map(wait => wait.status), ['fulfilled', 'fulfilled', 'rejected', 'rejected']);
});

await test('dead letters have causes and a stack', async () => {
  const circular = new Error('x'.repeat(5000));
  circular.cause = new AggregateError([circular, new Error('refused')]);
  const unprintable = Object.assign(new Error(), { toString: null });
  function* generator() {
    yield 1;
  }
  const handlers = [() => Promise.reject(circular), () => Promise.reject(unprintable), generator];
  await client.ensureQueue('causes', 'q', { max_attempts: 1 });
  await assert.rejects(client.work('causes', 'q', generator), TypeError);
  const jobs = await client.publishMany('causes', handlers.map((_, value) => ({ value })));
  const stop = new AbortController();
  const working = client.work('causes', 'q', job => handlers[job.offset]?.(), { signal: stop.signal });
  await Promise.all(jobs.map(job => client.wait('causes', 'q', job)));
  stop.abort();
  await working;
  const list = async () => ((await client.request('GET', '/v1/topics/causes/dead-letters')) as { dead_letters: object[] }).dead_letters;
  while ((await list()).length < jobs.length) await sleep(20); // a job is dead before its letter is written
  const letters = JSON.stringify(await list());
  for (const part of [/caused by Error: refused\\n +at /, /cannot be converted/, /returned a generator/]) assert.match(letters, part);
  await client.request('POST', '/v1/topics/causes/dead-letters/redrive', { all: true });
  assert.match((await client.status('causes', 'q', { partition: 0, offset: 0 })).redrivenTo ?? '', /^causes\/0@[345]$/);
});

await test('a handler that heeds its timeout is not abandoned', async () => {
  await client.ensureQueue('heeds', 'q', { backoff_min: 0 });
  await client.publish('heeds', 'a');
  const stop = new AbortController();
  const handler = ({ attempt, ...job }: Job) => (attempt < 4 ? sleep(3_600_000, undefined, { signal: job.signal }) : stop.abort());
  await client.work('heeds', 'q', handler, { timeoutMs: 10, signal: stop.signal });
  assert.deepEqual(warnings.filter(line => line.includes('heeds/')).map(line => line.split(': ').at(-1)), Array(3).fill('timed out after 10ms'));
});

await test('how a process ends after SIGTERM', { concurrency: true }, async t => {
  const serve = "const server = (await import('node:http')).createServer().listen(0, '127.0.0.1');";
  const connect = `
    server.keepAliveTimeout = 0;
    await new Promise(resolve => server.on('request', (_, response) => response.end()).on('listening', resolve));
    (await import('node:net')).connect(server.address().port, '127.0.0.1').unref().write('GET / HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n');`;
  const cleanUp = 'await sleep(4000); process.exit(7);';
  const cases = [
    { name: 'an immediate repeat is ignored', job: 'await sleep(5); kill();', exit: 0, state: 'acked' },
    { name: 'a later signal ends it', job: 'await sleep(1100); kill(); await sleep(1e6);', exit: null, state: 'leased' },
    { name: 'a server does not keep it alive', before: serve, exit: 0, state: 'acked' },
    { name: 'an idle connection does not keep it alive', before: serve + connect, exit: 0, state: 'acked' },
    { name: 'a long cleanup finishes beside a server', before: serve, after: cleanUp, exit: 7, state: 'acked' },
    { name: 'a long cleanup finishes beside a hung handler', job: 'await sleep(1e6);', after: cleanUp, exit: 7, state: 'ready' },
    { name: 'it is told if it stays alive', after: 'console.warn = () => process.exit(7); await sleep(1e6);', exit: 7, state: 'acked' },
    { name: 'its own listener decides', before: `${serve} process.once('SIGTERM', String);`, after: 'setTimeout(process.exit, 4000, 7).unref();', exit: 7, state: 'acked' },
  ];
  await Promise.all(cases.map(({ name, before = '', job = '', after = '', exit, state }, i) => t.test(name, async () => {
    const published = await client.publish(`exit${i}`, 'a');
    const program = `
      import { setImmediate as turn, setTimeout as sleep } from 'node:timers/promises';
      import { Client } from 'millrace-client';
      const kill = () => process.kill(process.pid, 'SIGTERM');
      ${before}
      await new Client().work('exit${i}', 'q', async () => { kill(); await turn(); await turn(); ${job} }, { drainTimeoutMs: 1500 });
      ${after}`;
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], { stdio: 'ignore', timeout: 60_000, killSignal: 'SIGKILL' });
    await once(child, 'exit');
    assert.deepEqual([child.exitCode, (await client.status(`exit${i}`, 'q', published)).state], [exit, state]);
  })));
});

await test('ensureQueue warns of a rounded rate', async () => {
  const lines: string[] = [];
  await new Client({ logger: { warn: line => lines.push(line) } }).ensureQueue('rounded', 'q', { rate: '13/w' });
  assert.match(lines.join(), /rounded down to 1\/d/);
});

await test('nothing runs after a hook has failed', async () => {
  let late = (): Promise<unknown> => Promise.resolve();
  const deferring: Hook = {
    publish(_topic, _messages, next) {
      late = next;
    },
  };
  await assert.rejects(new Client({ hook: deferring }).publish('failed-hook', 'a'), /call next/);
  await assert.rejects(late(), /call next/);
  let finished = false;
  const throwing: Hook = {
    publish(_topic, _messages, next) {
      void next().then(() => (finished = true));
      throw new Error('early');
    },
  };
  await assert.rejects(new Client({ hook: throwing }).publish('failed-hook', 'b'), /early/);
  assert.ok(finished);
});

await test('the hook surrounds publishes and jobs', async () => {
  const tenant = new AsyncLocalStorage<unknown>();
  const hook: Hook = {
    publish(_, messages, next) {
      for (const message of messages) Object.assign(message.headers ?? {}, { tenant: 'acme' });
      return next().catch(() => undefined);
    },
    job(job, next) {
      if (job.text() === 'not called') return undefined;
      if (job.text() === 'not awaited') return void next();
      return tenant.run(job.headers.tenant, next).catch((error: unknown) => Promise.reject(new Error(`saw ${String(error)}`)));
    },
  };
  const hooked = new Client({ hook, logger: { warn: () => undefined } });
  const headers = {};
  await hooked.ensureQueue('hook', 'q', { max_attempts: 1 });
  const jobs = await hooked.publishMany('hook', ['not called', 'not awaited', 'a'].map(value => ({ value, headers })));
  jobs.push(await hooked.publish('hook', 'b', { headers }));
  assert.deepEqual(headers, {});
  await assert.rejects(hooked.publish('not a name!', 'a'), { code: 'BAD_NAME' });
  await assert.rejects(new Client({ hook: { publish: () => undefined } }).publish('hook', 'c'), /next/);
  const stop = new AbortController();
  const worker = hooked.work('hook', 'q', () => {
    throw new Error(String(tenant.getStore()));
  }, { signal: stop.signal });
  const statuses = await Promise.all(jobs.map(job => hooked.wait('hook', 'q', job)));
  stop.abort();
  await worker;
  assert.deepEqual(statuses.map(s => /call next|undefined|saw.*acme/.exec(s.error ?? '')?.[0]), ['call next', 'undefined', 'saw Error: acme', 'saw Error: acme']);
});

await test('a cancelled job is reported in plain words', async () => {
  await client.ensureQueue('told', 'q', { visibility: '3s' });
  const published = await client.publish('told', 'a');
  const stop = new AbortController();
  let reason: unknown;
  await client.work('told', 'q', async ({ signal }) => {
    await Promise.all([once(signal, 'abort'), client.cancel('told', 'q', published)]);
    reason = signal.reason;
    stop.abort();
  }, { signal: stop.signal });
  assert.match(String(reason), /LEASE_LOST: the job was cancelled, purged or expired/);
  assert.match(warnings.filter(line => line.includes('told/')).join(), /ack is refused.* the job was cancelled, purged or expired/);
});
