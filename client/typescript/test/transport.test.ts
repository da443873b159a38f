// Batches, retries and failover, against replacements of fetch.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { test, type TestContext } from 'node:test';
import { setImmediate as turn, setTimeout as sleep } from 'node:timers/promises';

import * as millrace from 'millrace-client';
import { BatchError, Client, type ClientOptions, MillraceError, Snooze } from 'millrace-client';

type Broker = (url: URL, body: string, signal: AbortSignal) => Response | Promise<Response>;

function clientOf(broker: Broker, options: ClientOptions = {}): Client {
  return new Client({
    urls: 'http://a.invalid',
    token: '',
    logger: { warn: () => undefined },
    fetch: async (url, init) => broker(url as URL, (init?.body ?? '') as string, init?.signal as AbortSignal),
    ...options,
  });
}

const times = <T>(n: number, make: (i: number) => T): T[] => Array.from({ length: n }, (_, i) => make(i));
const json = (body: object, status = 200): Response => new Response(JSON.stringify(body), { status });
const stored = (lines: string): Response => json({ results: lines.split('\n').map((_, offset) => ({ partition: 0, offset })) });
const never = (signal: AbortSignal): Promise<Response> => sleep(3_600_000, json({}), { signal });
const handshakeCutOff = new Error('Client network socket disconnected before secure TLS connection was established');

function problem(status: number, code: string, detail = 'injected'): Response {
  return new Response(JSON.stringify({ code, detail }), { status, headers: { 'Content-Type': 'application/problem+json' } });
}

await test('publishes of one turn share requests, without those that were aborted', async () => {
  const sizes: number[] = [];
  const client = clientOf((_, body) => {
    sizes.push(body.split('\n').length);
    return stored(body);
  });
  const stop = new AbortController();
  const calls = times(2500, i => client.publish('t', i, { signal: i < 100 ? stop.signal : undefined }));
  stop.abort();
  assert.equal((await Promise.allSettled(calls)).filter(call => call.status === 'rejected').length, 100);
  assert.deepEqual(sizes, [1900, 500]);
});

await test('only the repeat of an unanswered change has a higher attempt number', async () => {
  const answers = [problem(503, 'NO_QUORUM'), problem(504, 'UNKNOWN_OUTCOME'), json({}), json({})];
  const attempts: string[][] = [];
  const client = clientOf(() => json({}), {
    fetch: (_, init) => {
      attempts.push((new Headers(init?.headers).get('Millrace-Attempt') ?? '').split('.'));
      return Promise.resolve(answers.shift() ?? json({}));
    },
  });
  await client.ensureSchedule('t', 'daily', 1, { everyMs: 1000 });
  await client.ensureSchedule('t', 'daily', 2, { everyMs: 1000 });
  const firstId = attempts[0]?.[0];
  assert.deepEqual(attempts.map(([id, number]) => [id === firstId, number]), [[true, '0'], [true, '0'], [true, '1'], [false, '0']]);
});

await test('the pool is bounded, and a stuck topic leaves room in it', async () => {
  const unstick = new AbortController();
  let open = 0;
  let most = 0;
  const client = clientOf(async (url, body) => {
    most = Math.max(most, ++open);
    await (url.pathname.includes('stuck') ? never(unstick.signal).catch(String) : turn());
    open--;
    return stored(body);
  });
  const stuck = [];
  for (let i = 0; i < 50; i++) {
    stuck.push(client.publish('stuck', i));
    await turn();
  }
  await Promise.all(times(200, i => client.publish(`t${i}`, i)));
  unstick.abort();
  await Promise.all(stuck);
  assert.equal(most, 32);
});

await test('requests that wait for a hung node fail without being sent', async () => {
  const client = clientOf((_url, _body, signal) => never(signal), { timeoutMs: 10 });
  const codes = await Promise.all(times(33, i => client.publish(`t${i}`, i).catch((error: unknown) => (error as MillraceError).code)));
  assert.deepEqual(codes.slice(31), ['UNKNOWN_OUTCOME', 'UNAVAILABLE']);
});

await test('a batch that is too large for a proxy is sent in parts', async () => {
  const client = clientOf((_, body) => (body.includes('\n') ? json({}, 413) : stored(body)));
  assert.equal((await client.publishMany('t', [{ value: 1 }, { value: 2 }])).length, 2);
});

await test('the parts of a batch keep their order through a retry', async () => {
  const failures = [problem(503, 'NOT_LEADER')];
  const ids: string[] = [];
  const client = clientOf((_, body) => {
    const refusal = body.includes('\n') ? json({}, 413) : failures.shift();
    if (refusal) return refusal;
    ids.push((JSON.parse(body) as { id: string }).id);
    return stored(body);
  });
  await client.publishMany('t', ['a', 'b', 'c'].map(id => ({ value: 1, id })));
  assert.deepEqual(ids, ['a', 'b', 'c']);
});

await test('a key keeps its order through slow and refused requests', async () => {
  const last = new Map<string, number>();
  const overtaken: string[] = [];
  let requests = 0;
  const client = clientOf(async (_, body) => {
    const number = ++requests;
    for (let turns = (number * 7) % 11; turns > 0; turns--) await turn();
    if (number % 5 === 1) return problem(503, 'NOT_LEADER');
    for (const line of body.split('\n')) {
      const { key, value: [n] } = JSON.parse(line) as { key: string; value: [number] };
      if (n < (last.get(key) ?? 0)) overtaken.push(line);
      last.set(key, n);
    }
    return stored(body);
  });
  const calls: Promise<unknown>[] = [];
  for (let n = 0; n < 300; n++) {
    const key = `k${n % 7}`;
    if (n % 40 === 5) calls.push(client.publishMany('t', [key, 'k0'].map(each => ({ value: [n], key: each }))));
    else calls.push(client.publish('t', [n], { key }));
    if (n % 3 === 0) await turn();
  }
  await Promise.all(calls);
  assert.deepEqual(overtaken, []);
});

await test('a stuck key holds up no other', async () => {
  const unstick = new AbortController();
  const client = clientOf(async (_, body) => {
    if (body.includes('stuck')) await never(unstick.signal).catch(String);
    return stored(body);
  });
  const stuck = [client.publish('t', 1, { key: 'stuck' })];
  await turn();
  await turn();
  stuck.push(client.publish('t', 2, { key: 'stuck' }));
  await client.publish('t', 3, { key: 'other' });
  unstick.abort();
  await Promise.all(stuck);
});

await test('publishMany stops at an outage, and reports each message', async () => {
  const client = clientOf(() => problem(503, 'NO_QUORUM'), { timeoutMs: 10 });
  const error = await client.publishMany('t', times(12_000, i => ({ value: i || undefined }))).catch((thrown: unknown) => thrown);
  assert.ok(error instanceof BatchError && !error.retriable);
  assert.deepEqual([0, 1, 2001, 11_999].map(i => (error.results[i] as MillraceError).code), ['BAD_REQUEST', 'NO_QUORUM', 'NOT_SENT', 'NOT_SENT']);
  assert.deepEqual(await client.publishMany('t', []), []);
});

await test('publishMany encodes all messages before it returns', async () => {
  const sent: string[] = [];
  const client = clientOf((_, body) => {
    sent.push(...body.split('\n'));
    return stored(body);
  });
  function* failing(): Generator<{ value: number }> {
    yield* times(25_000, value => ({ value }));
    throw new Error('of the generator');
  }
  await assert.rejects(client.publishMany('t', failing()), /of the generator/);
  assert.equal(sent.length, 0);

  const value = Buffer.from('a');
  const reused = times(25_000, () => ({ value }));
  const call = client.publishMany('t', reused);
  value.fill('b');
  reused.length = 0;
  assert.equal((await call).length, 25_000);
  assert.deepEqual([sent.length, new Set(sent)], [25_000, new Set(['{"value_base64":"YQ=="}'])]);
});

await test('an unexpected answer leaves the outcome unknown', async () => {
  await assert.rejects(clientOf(() => new Response('<html>')).publish('t', 1), { code: 'UNKNOWN_OUTCOME' });
});

await test('an answer in another protocol names the HTTP port', async () => {
  const client = clientOf(() => {
    throw new Error('Parse Error: Expected HTTP/');
  });
  await assert.rejects(client.publish('t', 1), /7680/);
});

await test('a message that one node refuses goes to the next', async () => {
  const refused = { results: [{ error: { status: 503, code: 'NO_QUORUM' } }] };
  await clientOf((url, body) => (url.host === 'a.invalid' ? json(refused, 207) : stored(body)), { urls: 'http://a.invalid,http://b.invalid' }).publish('t', 1);
});

await test('addresses are separated by commas or spaces', async () => {
  const refused = { results: [{ error: { status: 503, code: 'NO_QUORUM' } }] };
  for (const urls of ['http://a.invalid,http://b.invalid,', ' http://a.invalid , http://b.invalid\r\n', 'http://a.invalid http://b.invalid']) {
    await clientOf((url, body) => (url.host === 'b.invalid' ? stored(body) : json(refused, 207)), { urls }).publish('t', 1);
  }
  assert.throws(() => new Client(' , '), /each URL/);
});

await test('no secret leaves the machine without TLS', t => {
  const original = process.env;
  const dir = mkdtempSync(`${tmpdir()}/login`);
  t.after(() => void (process.env = original));
  t.after(() => rmSync(dir, { recursive: true }));
  const file = `${dir}/secret`;
  writeFileSync(file, 'secret');
  for (const login of [{ MILLRACE_TOKEN: 'secret' }, { MILLRACE_TOKEN_FILE: file }, { MILLRACE_USER: 'u', MILLRACE_PASSWORD_FILE: file }]) {
    for (const urls of ['http://a.invalid', 'HTTP://192.0.2.1', 'https://b.invalid,http://a.invalid', 'http://localhost.invalid']) {
      process.env = { ...login, MILLRACE_INSECURE_LOGIN: 'off' };
      assert.throws(() => new Client(urls), /in clear text/);
      process.env.MILLRACE_INSECURE_LOGIN = 'on';
      new Client(urls);
    }
    process.env = login;
    new Client('https://a.invalid http://localhost http://127.0.0.2 http://[::1]:1');
  }
  process.env = {};
  new Client('http://a.invalid');
  assert.throws(() => clientOf(() => json({}), { token: 'given' }), /a.invalid in clear text/);
});

await test('a login file that fetch turns off is reported', t => {
  const original = process.env;
  t.after(() => void (process.env = original));
  process.env = { MILLRACE_TOKEN_FILE: 'token' };
  const warnings: string[] = [];
  const logger = { warn: (text: string) => warnings.push(text) };
  clientOf(() => json({}), { logger, token: 'given', urls: 'https://a.invalid' });
  assert.equal(warnings.length, 0);
  clientOf(() => json({}), { logger, token: undefined });
  assert.match(String(warnings[0]), /MILLRACE_TOKEN_FILE is ignored/);
});

await test('a frozen node is left, and a slow one is not', async () => {
  const urls = 'http://a.invalid,http://b.invalid';
  const frozen = clientOf((url, body, signal) => (url.host === 'a.invalid' ? never(signal) : stored(body)), { urls });
  const slow = clientOf((_, body) => sleep(body ? 5000 : 0, stored(body)), { urls });
  let probes = 0;
  const overloaded = clientOf((_, body) => {
    if (body) return sleep(4000, stored(body));
    probes++;
    throw handshakeCutOff;
  }, { urls });
  await Promise.all([assert.rejects(frozen.publish('t', 1), /UNKNOWN_OUTCOME.*is silent/), slow.publish('t', 1), overloaded.publish('t', 1)]);
  await frozen.publish('t', 1);
  assert.ok(probes <= 2, `${probes} probes of two nodes`);
});

await test('a handshake that is cut off names overload, and makes a worker pause', async () => {
  const stop = new AbortController();
  const warnings: string[] = [];
  const warn = (text: string): void => {
    warnings.push(text);
    setTimeout(() => stop.abort(), 150);
  };
  const client = clientOf(() => Promise.reject(handshakeCutOff), { logger: { warn } });
  await client.work('t', 'q', () => 'ok', { signal: stop.signal });
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /UNAVAILABLE.*overloaded/);
});

await test('an answer that arrives while the process is blocked is used', async () => {
  const client = clientOf(async (_, body) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000);
    await turn(); // timers run first
    return stored(body);
  }, { timeoutMs: 1000 });
  await client.publish('t', 1);
});

await test('an untrusted certificate is tried once on each node', async () => {
  let tries = 0;
  const client = clientOf(() => {
    tries++;
    throw new TypeError('fetch failed', { cause: { code: 'DEPTH_ZERO_SELF_SIGNED_CERT' } });
  }, { urls: 'https://a.invalid,https://b.invalid' });
  await assert.rejects(client.publish('t', 1), /UNAVAILABLE.*NODE_EXTRA_CA_CERTS/);
  assert.equal(tries, 2);
});

await test('ensureQueue goes on after a lost answer', async () => {
  const answers = [json({}, 502), problem(409, 'EXISTS'), json({})];
  await clientOf(() => answers.shift() as Response).ensureQueue('t', 'q');
  assert.equal(answers.length, 0);
});

await test('waits that begin one by one share requests, which close when they are aborted', async () => {
  const requests: AbortSignal[] = [];
  const open = (): number => requests.filter(request => !request.aborted).length;
  const client = clientOf((_url, _body, signal) => {
    requests.push(signal);
    return never(signal);
  });
  const stop = new AbortController();
  const waits = [];
  for (let offset = 0; offset < 100; offset++) {
    waits.push(client.wait('t', 'q', { partition: 0, offset }, { signal: stop.signal }));
    await sleep(1);
    assert.ok(open() <= 8);
  }
  stop.abort();
  await Promise.allSettled(waits);
  assert.equal(open(), 0);
});

await test('a wait ends behind a proxy that holds streams back', async () => {
  const client = clientOf((_, body, signal) => (body ? never(signal) : json({ ended: true })), { timeoutMs: 100 });
  await client.wait('t', 'q', 'id');
});

await test('a wait that polls follows a moved job', async () => {
  for (const moved of [{ state: 'dead' }, { state: 'expired', superseded_by: 1 }]) {
    const client = clientOf((url, body) => {
      if (body) return problem(400, 'BAD_REQUEST');
      const follows = url.searchParams.get('wait') !== '0ms'; // as a broker does
      return json({ ended: true, ...(follows ? { state: 'acked' } : moved) });
    });
    assert.equal((await client.wait('t', 'q', 'id')).state, 'acked');
  }
});

await test('jobs that end together are acked in the request for the next ones', async () => {
  const stop = new AbortController();
  const settles: number[][] = [];
  const client = clientOf((_, body) => {
    const { items = [], max } = JSON.parse(body) as { items?: object[]; max: number };
    settles.push([items.length, max]);
    if (settles.length === 3) stop.abort();
    return json({ results: items.map(() => ({})), messages: times(max, () => ({ headers: [] })), visibility_seconds: 3600 });
  });
  await client.work('t', 'q', () => 'ok', { concurrency: 5, signal: stop.signal });
  assert.deepEqual(settles, [[0, 5], [5, 5], [5, 5], [5, 0], [0, undefined]]); // the last request is leave
});

/** A broker that answers a settle in two lines. The test sends the second, or cuts the response off. */
function settlingInLines(jobs: number) {
  const unconfirmed: { confirm: (result?: object) => void; cut: () => void }[] = [];
  const settled: string[] = [];
  const warnings: string[] = [];
  let next = 0;
  const lease = (max: number) => ({
    messages: times(Math.min(max, jobs - next), () => ({ offset: next, receipt: String(next++), headers: [] })),
    visibility_seconds: 3600,
  });
  const fetch: ClientOptions['fetch'] = async (_, init) => {
    const { items, max } = JSON.parse(init?.body as string) as { items?: { action: string; receipt: string }[]; max: number };
    if (!items) return sleep(1, json(lease(max)));
    settled.push(...items.map(({ action, receipt }) => `${action} ${receipt}`));
    const inLines = new Headers(init?.headers).get('Accept')?.includes('application/x-ndjson');
    if (max === 0) return json({ results: items.map(() => ({})) });
    const body = new ReadableStream<Buffer>({
      start(stream) {
        const send = (line: object): void => stream.enqueue(Buffer.from(JSON.stringify(line) + '\n'));
        if (inLines) send({ ...lease(max), results: [] });
        const confirm = (result = {}): void => {
          send({ ...lease(inLines ? 0 : max), results: items.map(() => result) });
          stream.close();
        };
        unconfirmed.push({ confirm, cut: () => stream.error(new Error('reset')) });
      },
    });
    return new Response(body, { headers: { 'Content-Type': inLines ? 'application/x-ndjson' : 'application/json' } });
  };
  const client = new Client({ urls: 'https://a.invalid', logger: { warn: text => warnings.push(text) }, fetch });
  return { client, unconfirmed, settled, warnings };
}

async function until(done: () => boolean): Promise<void> {
  while (!done()) await sleep(1);
  for (let i = 0; i < 20; i++) await turn(); // whatever else the worker would do
}

await test('the next jobs run before the acks are confirmed, but only a few', { timeout: 60_000 }, async () => {
  const { client, unconfirmed, settled, warnings } = settlingInLines(100);
  const stop = new AbortController();
  const ran: number[] = [];
  let drained = false;
  const working = client.work('t', 'q', job => void ran.push(job.offset), { signal: stop.signal }).then(() => (drained = true));
  await until(() => unconfirmed.length >= 3);
  assert.deepEqual(ran, [0, 1, 2]);

  stop.abort();
  unconfirmed[2]?.confirm(); // it brings a job
  unconfirmed[1]?.confirm();
  await until(() => settled.includes('release 3'));
  assert.ok(!drained);
  unconfirmed[0]?.confirm({ error: { code: 'LEASE_LOST', status: 409, detail: 'injected' } });
  await working;
  assert.deepEqual(settled, ['ack 0', 'ack 1', 'ack 2', 'release 3']);
  assert.match(warnings.join(), /@0, .*ack is refused/);
});

await test('an ack whose confirmation is cut off is repeated, and the job that it brought goes on', { timeout: 60_000 }, async () => {
  const { client, unconfirmed, settled } = settlingInLines(2);
  const stop = new AbortController();
  await client.work('t', 'q', async job => {
    if (job.offset === 0) return;
    unconfirmed[0]?.cut();
    await until(() => settled.length === 2);
    stop.abort();
  }, { signal: stop.signal });
  assert.deepEqual(settled, ['ack 0', 'ack 0', 'ack 1']);
});

/** Returns a function that moves the worker's clock forward. */
function skipTime(t: TestContext): (ms: number) => void {
  const real = performance.now.bind(performance);
  let skipped = 0;
  t.mock.method(performance, 'now', () => real() + skipped);
  return ms => void (skipped += ms);
}

await test('a lease is extended for as long as its handler runs', async t => {
  const skip = skipTime(t);
  const stop = new AbortController();
  const messages = [{ offset: 0, headers: [] }];
  const extensions = new EventTarget();
  const client = clientOf((_, body) => {
    const { items = [] } = JSON.parse(body) as { items?: { action: string }[] };
    if (items.some(({ action }) => action === 'extend')) extensions.dispatchEvent(new Event('extend'));
    return json({ results: items.map(() => ({})), messages: messages.splice(0), visibility_seconds: 3 });
  });
  let extended = 0;
  await client.work('t', 'q', async ({ signal }) => {
    try {
      skip(3_600_000);
      for (; extended < 2; extended++) await once(extensions, 'extend', { signal });
    } finally {
      stop.abort();
    }
  }, { signal: stop.signal });
  assert.equal(extended, 2);
});

await test('a lease is extended while a settlement that a limit has refused gets no answer', { timeout: 60_000 }, async () => {
  const messages = [{ topic: 't', partition: 0, offset: 0, timestamp: '', headers: [], value: 'a', receipt: 'r', attempt: 1 }];
  const refusals = [{ error: { status: 429, code: 'THROTTLED', detail: 'full' } }];
  const stop = new AbortController();
  let extensions = 0;
  const client = clientOf((url, body, signal) => {
    if (!url.pathname.endsWith('/settle')) return json({ messages: messages.splice(0), visibility_seconds: 3 });
    const { items } = JSON.parse(body) as { items: { action: string }[] };
    extensions += items.filter(item => item.action === 'extend').length;
    if (refusals.length > 0) return json({ results: refusals.splice(0) });
    const hangs = extensions < 2 && items.every(item => item.action === 'ack');
    return hangs ? never(signal) : json({ results: items.map(() => ({})) });
  });
  await client.work('t', 'q', () => {
    stop.abort();
    return 'x'.repeat(2000);
  }, { signal: stop.signal });
  assert.ok(extensions >= 2);
});

await test('uploads that share a slow link get more time than a small request', async () => {
  const client = clientOf(async (_, body, signal) => {
    if (body) await sleep(1000, undefined, { signal });
    return stored(body);
  }, { timeoutMs: 1200 });
  await Promise.all(times(8, () => client.publish('t', 'x'.repeat(600_000))));
});

await test('a page that arrives slowly through a given fetch does not time out', async () => {
  const line = Buffer.from(`${JSON.stringify({ topic: 't', partition: 0, offset: 0, timestamp: 0, headers: [], value: 'é' })}\n`);
  async function* trickle(): AsyncGenerator<Uint8Array> {
    for (const byte of line) yield await sleep(25, Uint8Array.of(byte));
  }
  const client = clientOf(() => new Response(ReadableStream.from(trickle())), { timeoutMs: 500 });
  const { messages } = await client.read('t');
  assert.deepEqual(messages.map(m => m.text()), ['é']);
});

await test('a job is not started after its lease, whether the answer or the job before it was slow', async t => {
  const skip = skipTime(t);
  const settle = async (answerMs: number, jobMs: number): Promise<string[]> => {
    const stop = new AbortController();
    const messages = times(2, offset => ({ offset, headers: [] }));
    const actions: string[] = [];
    const client = clientOf((_, body) => {
      const { items = [] } = JSON.parse(body) as { items?: { action: string }[] };
      actions.push(...items.map(({ action }) => action));
      if (messages.length > 0) skip(answerMs);
      else stop.abort();
      return json({ results: items.map(() => ({})), messages: messages.splice(0), visibility_seconds: 20 });
    });
    await client.work('t', 'q', () => skip(jobMs), { concurrency: 2, signal: stop.signal });
    return actions.sort();
  };
  assert.deepEqual(await settle(2000, 0), ['ack', 'ack']);
  assert.deepEqual(await settle(20_000, 0), ['release', 'release']);
  assert.deepEqual(await settle(0, 20_000), ['ack', 'release']);
});

await test('a handler that was cancelled does not reclaim its job', async t => {
  const skip = skipTime(t);
  const stop = new AbortController();
  const messages = [{ headers: [] }];
  const sent = new Set<string>();
  const client = clientOf((_, body) => {
    const { items = [] } = JSON.parse(body) as { items?: { action: string; reclaim?: true }[] };
    for (const { action, reclaim } of items) sent.add(reclaim ? `${action} with reclaim` : action);
    if (items.length > 0) skip(1000); // the lease runs out
    const results = items.map(() => ({ error: { code: 'LEASE_LOST', status: 409, detail: 'injected' } }));
    return json({ results, messages: messages.splice(0), visibility_seconds: 1 });
  });
  await client.work('t', 'q', async job => {
    await once(job.signal, 'abort');
    stop.abort();
  }, { signal: stop.signal });
  assert.deepEqual([...sent], ['extend', 'extend with reclaim', 'ack']);
});

await test('a replacement of the global fetch is used', async t => {
  t.mock.method(globalThis, 'fetch', () => Promise.resolve(json({ mocked: true })));
  assert.deepEqual(await new Client(process.env.MILLRACE_URL ?? '').request('GET', '/v1/me'), { mocked: true });
});

await test('a global fetch that was replaced before the import is used', () => {
  const program = `
    globalThis.fetch = async () => new Response('"mocked"');
    new (require('millrace-client').Client)().request('GET', '/v1/me').then(console.log);`;
  assert.equal(execFileSync(process.execPath, ['--input-type=commonjs', '-e', program], { encoding: 'utf8' }), 'mocked\n');
});

await test("requests bypass Node's own fetch, and keep its User-Agent", async t => {
  const server = createServer(({ headers }, response) => response.end(JSON.stringify([headers['user-agent'], 'sec-fetch-mode' in headers])));
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new Client(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  assert.deepEqual(await client.request('GET', '/'), ['node', false]);
});

await test('a header that is added to one request does not reach the next', async () => {
  const client = new Client({
    urls: 'https://a.invalid',
    fetch: (url, init) => {
      const headers = init?.headers as { added?: string };
      headers.added ??= (url as URL).pathname;
      return Promise.resolve(json([headers.added]));
    },
  });
  for (const path of ['/a', '/b']) assert.deepEqual(await client.request('GET', path), [path]);
});

await test('the CommonJS build has the same exports, and its errors are recognized', () => {
  const copy = createRequire(import.meta.url)('millrace-client') as typeof millrace;
  class Mine extends Snooze {}
  assert.deepEqual(Object.keys(copy).sort(), Object.keys(millrace));
  assert.notEqual(copy.Snooze, Snooze);
  assert.ok(new copy.UnknownOutcomeError('') instanceof MillraceError);
  assert.deepEqual([Snooze, Mine, millrace.RetryIn].map(type => new copy.Snooze(1) instanceof type), [true, false, false]);
  assert.ok(new Mine(1) instanceof Mine);
});

await test('a date is refused as a delay', async () => {
  const client = clientOf((_, body) => stored(body));
  await assert.rejects(client.publish('t', 1, { delayMs: new Date() as unknown as number }), /delayMs: a Date is not/);
});
