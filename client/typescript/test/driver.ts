// Calls the client for test/testenv/behavior/sdk_driver_test.go, which describes the protocol.
import { once } from 'node:events';
import { type AddressInfo, createServer, type Socket } from 'node:net';
import { createInterface, type Interface } from 'node:readline';

import type { ActiveJob, Content, Message, MessageOptions, Method, Position, Status } from 'millrace-client';
import { Batch, BatchError, Client, Dead, NoWorkerError, Release, RetryIn, Snooze, Then } from 'millrace-client';

interface WorkArgs { queue: string; concurrency: number; drain_timeout: number; extend_for: number; timeout: number; match?: string; size?: number; wait?: number }
interface PublishArgs { bytes?: string; text?: string; options: Content & { delay?: number; ttl?: number; job_timeout?: number; max_attempts?: number } }
interface End { job: number; verb: string; text: string; seconds: number; bytes?: string; steps?: string[]; topic?: string }
interface LoadArgs { queue: string; concurrency: number; size: number; deliveries: number; end: End; step: string }
type Send = (event: object) => void;
type Call = { urls: string[]; keep: boolean } & (
  | { method: 'publish' | 'schedule'; args: PublishArgs }
  | { method: 'ask'; args: PublishArgs & { timeout: number } }
  | { method: 'publish_many'; args: { bulk: boolean; messages: PublishArgs[] } }
  | { method: 'wait_many'; args: { queue: string; jobs: Position[] } }
  | { method: 'request'; args: { method: Method; path: string; body?: object } }
  | { method: 'declare'; args: { max_attempts: number; revision: number; complete: boolean } }
  | { method: 'read' | 'follow'; args: { cursor?: string; limit?: number } }
  | { method: 'status'; args: { queue: string; job: Position | string; wait: number; cancel?: boolean; follow?: boolean } }
  | { method: 'ensure_topic'; args: { topic: string; partitions: number; retention: number; revision: number } }
  | { method: 'describe_queue' | 'pause_queue' | 'resume_queue' | 'redrive_queue'; args: { queue: string } }
  | { method: 'list_schedules' | 'delete_schedule'; args: { name: string } }
  | { method: 'await_reply'; args: { queue: string; job: Position } }
  | { method: 'work'; args: WorkArgs }
  | { method: 'consume'; args: LoadArgs }
  | { method: 'replay'; args: { bytes_wanted: number } }
);

function line({ partition, offset, key, value }: Message): object {
  return { partition, offset, key, value_base64: Buffer.from(value).toString('base64') };
}

function statusFields(status: Status): object {
  return { ...status, next_attempt: status.nextAttempt, ended_at: status.endedAt, result_error: status.resultError };
}

function valueOf({ bytes, text }: PublishArgs): unknown {
  return bytes === undefined ? text : Buffer.from(bytes, 'base64');
}

function optionsOf({ options: { delay, ttl, job_timeout, max_attempts, ...rest } }: PublishArgs): MessageOptions {
  return { ...rest, maxAttempts: max_attempts, delayMs: delay && delay * 1000, ttlMs: ttl && ttl * 1000, jobTimeoutMs: job_timeout && job_timeout * 1000 };
}

async function publishMany(client: Client, bulk: boolean, messages: PublishArgs[]): Promise<unknown[]> {
  if (!bulk) return Promise.all(messages.map(m => client.publish('t', valueOf(m), optionsOf(m)).catch((error: unknown) => error)));
  return client.publishMany('t', messages.map(m => ({ value: valueOf(m), ...optionsOf(m) }))).catch((error: unknown) => {
    if (error instanceof BatchError) return error.results;
    throw error;
  });
}

function finish({ verb, text, seconds, bytes, steps = [], topic }: End): unknown {
  const others = steps.slice(0, -1).map(value => ({ value }));
  const last = { value: steps.at(-1) };
  if (verb === 'then') return new Then({ ...last, topic }, { also: others.map(step => ({ ...step, topic })) });
  if (verb === 'batch') return new Batch(others, last, { allowFailedParts: true });
  if (verb === 'fail') throw new Error(text);
  if (verb === 'cause') throw new Error('wrapped', { cause: new Error(text) });
  if (verb === 'retry') throw new RetryIn(seconds * 1000, text);
  if (verb === 'snooze') throw new Snooze(seconds * 1000, text);
  if (verb === 'dead') throw new Dead(text);
  if (verb === 'release') throw new Release();
  return bytes ? Buffer.from(bytes, 'base64') : text || undefined;
}

function finishSet(ends: End[]): unknown[] {
  const failure = ends.find(end => end.verb === 'fail_set');
  if (failure) throw new Error(failure.text);
  return ends.map(end => {
    try {
      return finish(end);
    } catch (error) {
      return error;
    }
  });
}

function work(client: Client, args: WorkArgs, lines: Interface, send: Send): Promise<void> {
  const stop = new AbortController();
  const ends: ((end: End) => void)[] = [];
  const jobs: ActiveJob[] = [];
  lines.on('line', text => {
    const end = JSON.parse(text) as End;
    if (end.verb === 'stop') stop.abort();
    else if (end.verb === 'progress') jobs[end.job - 1]?.progress(end.text);
    else ends[end.job - 1]?.(end);
  });
  const start = (job: ActiveJob, setSize = 0) => new Promise<End>(resolve => {
    const n = ends.push(resolve);
    jobs.push(job);
    job.signal.addEventListener('abort', () => send({ cancelled: n }));
    send({ job: n, attempt: job.attempt, message: line(job), parts: job.parts, set_size: setSize });
  });
  const options = {
    concurrency: args.concurrency,
    drainTimeoutMs: args.drain_timeout * 1000,
    extendForMs: args.extend_for * 1000,
    timeoutMs: args.timeout * 1000,
    create: args.match !== undefined,
    match: args.match,
    signal: stop.signal,
  };
  if (!args.size) return client.work('t', args.queue, job => start(job).then(finish), options);
  const handler = (set: ActiveJob[]) => Promise.all(set.map(job => start(job, set.length))).then(finishSet);
  return client.workMany('t', args.queue, handler, { ...options, size: args.size, waitMs: (args.wait ?? 0) * 1000 });
}

function consume(client: Client, { queue, concurrency, size, deliveries, end, step }: LoadArgs): Promise<void> {
  const stop = new AbortController();
  const handle = (job: ActiveJob) => {
    if (--deliveries === 0) stop.abort();
    const isFirst = job.attempt === 1 && Buffer.from(job.value).toString() !== step;
    return isFirst ? finish(end) : undefined;
  };
  if (size) return client.workMany('t', queue, set => set.map(handle), { size, signal: stop.signal });
  return client.work('t', queue, handle, { concurrency, signal: stop.signal });
}

async function replay(client: Client, bytesWanted: number): Promise<void> {
  for await (const page of client.follow('t')) {
    for (const { value } of page.messages) bytesWanted -= value.length;
    if (bytesWanted <= 0) return;
  }
}

const keptClients = new Map<string, Client>();

function clientFor(urls: string[], keep: boolean): Client {
  const kept = keep ? keptClients.get(urls.join()) : undefined;
  const client = kept ?? new Client({ urls, timeoutMs: 10_000 });
  if (keep) keptClients.set(urls.join(), client);
  return client;
}

async function run({ urls, keep, method, args }: Call, lines: Interface, send: Send): Promise<unknown> {
  const client = clientFor(urls, keep);
  switch (method) {
    case 'publish':
      return client.publish('t', valueOf(args), optionsOf(args));
    case 'ask': {
      const { key, max_attempts: maxAttempts } = args.options;
      return Buffer.from(await client.ask('t', 'q', valueOf(args), { key, maxAttempts, timeoutMs: args.timeout * 1000 })).toString('base64');
    }
    case 'schedule':
      return client.ensureSchedule('t', String(args.options.key), valueOf(args), { ...args.options, everyMs: 1000 });
    case 'publish_many':
      return (await publishMany(client, args.bulk, args.messages)).map(result => (result instanceof Error ? { error: String(result) } : result));
    case 'wait_many':
      return Promise.all(args.jobs.map(job => client.wait('t', args.queue, job).then(statusFields)));
    case 'request':
      return client.request(args.method, args.path, args.body);
    case 'declare':
      return client.ensureQueue('t', 'q', { max_attempts: args.max_attempts }, { revision: args.revision, complete: args.complete });
    case 'ensure_topic':
      return client.ensureTopic(args.topic, { partitions: args.partitions, retention: args.retention * 1000 }, { revision: args.revision });
    case 'describe_queue':
      return client.describeQueue('t', args.queue);
    case 'pause_queue':
      return client.pauseQueue('t', args.queue, { wait: true });
    case 'resume_queue':
      return client.resumeQueue('t', args.queue);
    case 'redrive_queue':
      return client.redriveQueue('t', args.queue);
    case 'list_schedules':
      return (await client.listSchedules('t')).map(schedule => schedule.name);
    case 'delete_schedule':
      return client.deleteSchedule('t', args.name);
    case 'await_reply':
      return client.wait('t', args.queue, args.job, { requireWorker: true }).then(status => status.ended, (error: unknown) => {
        if (error instanceof NoWorkerError) return false;
        throw error;
      });
    case 'read': {
      const { messages, cursor } = await client.read('t', args);
      return { messages: messages.map(line), cursor };
    }
    case 'follow': {
      const stop = new AbortController();
      for (const event of ['close', 'error']) lines.on(event, () => stop.abort());
      for await (const page of client.follow('t', { signal: stop.signal })) {
        page.messages.forEach(m => send({ message: line(m) }));
      }
      return;
    }
    case 'status': {
      if (args.cancel) return statusFields(await client.cancel('t', args.queue, args.job));
      const now = () => client.status('t', args.queue, args.job, args.follow ? { follow: true } : {});
      const signal = AbortSignal.timeout(args.wait * 1000);
      const status = await (args.wait ? client.wait('t', args.queue, args.job, { signal }) : now()).catch((error: unknown) => {
        if (error === signal.reason) return now();
        throw error;
      });
      return statusFields(status);
    }
    case 'work':
      return work(client, args, lines, send);
    case 'consume':
      return consume(client, args);
    case 'replay':
      return replay(client, args.bytes_wanted);
  }
}

function serve(socket: Socket): void {
  const lines = createInterface(socket).on('error', () => socket.destroy());
  const send: Send = event => socket.write(JSON.stringify(event) + '\n');
  socket.on('error', () => socket.destroy());
  lines.once('line', text => {
    run(JSON.parse(text) as Call, lines, send).then(
      returned => send({ returned: returned ?? null }),
      (error: unknown) => send({ error: String(error) }),
    );
  });
}

const server = createServer({ noDelay: true }, serve).listen(0, '127.0.0.1');
await once(server, 'listening');
console.log(String((server.address() as AddressInfo).port));
