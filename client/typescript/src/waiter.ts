// Statuses of jobs. Any number of waits share a few streamed requests.
import { performance } from 'node:perf_hooks';
import { setImmediate, setTimeout } from 'node:timers';
import { isDeepStrictEqual } from 'node:util';

import { abortable } from './abort.js';
import { errorOf, NoWorkerError, type Problem, retriable } from './errors.js';
import { type Request, topicPath, type Transport } from './http.js';
import { Limiter } from './limiter.js';
import { decodeStatus, type Position, type Status, type StatusJSON } from './message.js';
import { TIMED_OUT } from './nodes.js';
import { backoff, sleep } from './time.js';

/** Names a job to the broker. With a ticket, `id` chooses among the messages that share it. */
interface Selector {
  topic: string;
  queue: string;
  partition?: number;
  offset?: number;
  ticket?: number;
  id?: string;
  topic_id?: string;
}

interface Wait {
  selector: Selector;
  /** It stays named by its ID, because the caller may have no right to look it up by its position. */
  isCall: boolean;
  signal?: AbortSignal;
  onProgress?: (status: Status) => void;
  /** The last status that `onProgress` got. */
  reported?: Status;
  resolve: (status: Status) => void;
  reject: (error: unknown) => void;
  /** Failures in a row, or polls. */
  tries: number;
  aborted?: true;
  stream?: Stream;
}

interface Stream {
  waits: Set<Wait>;
  close: AbortController;
  /** It carries aborted waits, so the broker will not end it when the others have ended. */
  hasAborted: boolean;
}

const PATH = '/v1/jobs/wait';
/** Not counting those that are more than half full. */
const MAX_STREAMS = 8;
const MAX_JOBS = 5000;
/** Replacing a stream costs a connection, so that happens at most this often. */
const REPLACE_MS = 25;
const HEARTBEAT_MS = 1000;
const WAIT_MS = 20_000;
/** The broker follows replacements and redrives only for a request that may wait. */
const FOLLOW_MS = 1000;
/** Large requests last longer, because renewing them costs more. */
const WAIT_MS_PER_JOB = 50;

export function selectorOf(topic: string, queue: string, job: (Position & { topic_id?: string }) | string, id?: string): Selector {
  topicPath(topic, queue); // checks the names
  if (typeof job === 'string') return { topic, queue, id: job };
  const { partition, offset, ticket } = job;
  const topic_id = job.topicId ?? job.topic_id;
  return offset == null ? { topic, queue, partition, topic_id, ticket, id } : { topic, queue, partition, topic_id, offset };
}

export async function fetchStatus(http: Transport, { topic, queue, ...job }: Selector, waitMs: number, signal?: AbortSignal, follow = false): Promise<Status> {
  const query = { ...job, wait: `${waitMs}ms`, follow: String(follow) };
  const { text } = await http.send({ method: 'GET', path: topicPath(topic, 'queues', queue, 'job'), query, waitMs, signal });
  return decodeStatus(JSON.parse(text) as StatusJSON);
}

export async function checkWorker(http: Transport, { topic, queue, ...job }: Selector, signal?: AbortSignal): Promise<void> {
  const query = { ...job, require_worker: 'true', omit_result: 'true' };
  const { text } = await http.send({ method: 'GET', path: topicPath(topic, 'queues', queue, 'job'), query, signal });
  if ((JSON.parse(text) as { no_worker?: boolean }).no_worker) throw new NoWorkerError(`the queue ${queue} of ${topic} has no worker`);
}

export async function cancelJob(http: Transport, { topic, queue, ...body }: Selector, signal?: AbortSignal): Promise<Status> {
  const { text } = await http.send({ method: 'POST', path: topicPath(topic, 'queues', queue, 'job', 'cancel'), body, signal }, { idempotent: true });
  return decodeStatus(JSON.parse(text) as StatusJSON);
}

export class Waiter {
  readonly #pending = new Set<Wait>();
  readonly #streams = new Set<Stream>();
  // Each poll takes a connection, so their number is bounded.
  readonly #longPolls = new Limiter(8);
  readonly #shortPolls = new Limiter(4);
  readonly #pauses = new Map<number, Promise<unknown>>();
  #scheduled = false;
  #replacedAt = -Infinity;

  constructor(private readonly http: Transport) {}

  wait(selector: Selector, signal: AbortSignal | undefined, { onProgress, isCall = false }: Partial<Pick<Wait, 'onProgress' | 'isCall'>>): Promise<Status> {
    const { promise: ended, resolve, reject } = Promise.withResolvers<Status>();
    const wait: Wait = { selector, isCall, signal, onProgress, resolve, reject, tries: 0 };
    this.#enqueue(wait);
    return abortable(ended, signal, () => this.#abort(wait, signal?.reason));
  }

  #abort(wait: Wait, reason: unknown): void {
    wait.aborted = true;
    if (wait.stream) wait.stream.hasAborted = true;
    this.#pending.delete(wait);
    this.#detach(wait);
    wait.reject(reason);
  }

  #enqueue(wait: Wait): void {
    if (wait.aborted || wait.signal?.aborted) return;
    this.#pending.add(wait);
    if (this.#scheduled) return;
    this.#scheduled = true;
    setImmediate(() => this.#flush());
  }

  #detach(wait: Wait): void {
    const { stream } = wait;
    wait.stream = undefined;
    stream?.waits.delete(wait);
    if (stream?.hasAborted && stream.waits.size === 0) stream.close.abort();
  }

  /** Takes the remaining waits from a stream. */
  #retire(stream: Stream): Wait[] {
    const waits = [...stream.waits];
    this.#streams.delete(stream);
    waits.forEach(wait => this.#detach(wait));
    return waits;
  }

  #flush(): void {
    const small = [...this.#streams].filter(stream => stream.waits.size <= MAX_JOBS / 2);
    if (small.length >= MAX_STREAMS) {
      const early = this.#replacedAt + REPLACE_MS - performance.now();
      if (early > 0) {
        setTimeout(() => this.#flush(), early);
        return;
      }
      this.#replace(small);
    }
    const waits = [...this.#pending];
    this.#pending.clear();
    this.#scheduled = false;
    for (let i = 0; i < waits.length; i += MAX_JOBS) void this.#stream(waits.slice(i, i + MAX_JOBS));
  }

  /** Closes the smallest stream, and others of similar size, so that a long wait is rarely sent again. */
  #replace(streams: Stream[]): void {
    this.#replacedAt = performance.now();
    streams.sort((a, b) => a.waits.size - b.waits.size);
    for (const [i, stream] of streams.entries()) {
      if (i > 0 && stream.waits.size > this.#pending.size) return;
      this.#retire(stream).forEach(wait => this.#pending.add(wait));
      stream.close.abort();
    }
  }

  async #stream(waits: Wait[]): Promise<void> {
    const stream: Stream = { waits: new Set(waits), close: new AbortController(), hasAborted: false };
    const node = this.http.nodes.current;
    this.#streams.add(stream);
    for (const wait of waits) wait.stream = stream;
    let warned = false;
    const fail = (wait: Wait, error: unknown): void => {
      if (retriable(error) && !warned) {
        warned = true;
        this.http.nodes.leave(node);
        this.#warn(error);
      }
      this.#fail(wait, error);
    };
    const onLine = (line: string): void => {
      const answer = JSON.parse(line) as { index: number } & ({ status: StatusJSON } | { error: Problem });
      const wait = waits[answer.index];
      if (wait?.stream !== stream) return;
      if ('error' in answer) fail(wait, errorOf(answer.error));
      else this.#update(wait, decodeStatus(answer.status));
    };
    try {
      const progress = waits.some(wait => wait.onProgress);
      const body = JSON.stringify({ jobs: waits.map(wait => wait.selector), progress, wait: `${WAIT_MS + WAIT_MS_PER_JOB * waits.length}ms` });
      const request: Request = { method: 'POST', path: PATH, body, onLine, waitMs: HEARTBEAT_MS, signal: stream.close.signal };
      await this.http.sendOnce(request);
      for (const wait of this.#retire(stream)) {
        wait.tries = 0;
        void this.#retry(wait);
      }
    } catch (error) {
      if (retriable(error) && !String(error).endsWith(TIMED_OUT)) this.#retire(stream).forEach(wait => fail(wait, error));
    }
    // Waits remain if the broker has refused the request, perhaps for one malformed position, or if a proxy holds the
    // lines back.
    for (const wait of this.#retire(stream)) void this.#poll(wait);
  }

  async #poll(wait: Wait): Promise<void> {
    const long = Boolean(wait.selector.topic_id) && !this.#longPolls.full;
    const polls = long ? this.#longPolls : this.#shortPolls;
    try {
      const poll = (waitMs: number) => polls.run(() => fetchStatus(this.http, wait.selector, waitMs, wait.signal));
      let status = await poll(long ? WAIT_MS : 0);
      const mayHaveMoved = status.continued || status.state === 'dead' || status.supersededBy !== undefined;
      if (!long && mayHaveMoved) status = await poll(FOLLOW_MS);
      this.#update(wait, status);
      if (!status.ended) await this.#retry(wait);
    } catch (error) {
      if (retriable(error)) this.#warn(error);
      this.#fail(wait, error);
    }
  }

  #update(wait: Wait, status: Status): void {
    if (status.ended) {
      this.#detach(wait);
      wait.resolve(status);
      return;
    }
    // During the wait, the topic may forget an ID or be replaced. The status may be that of a later step of a chain.
    const { topic, queue, id } = wait.selector;
    if (status.chained || !wait.isCall) wait.selector = selectorOf(status.topic ?? topic, status.queue ?? queue, status, status.chained ? undefined : id);
    this.#report(wait, status);
  }

  #report(wait: Wait, status: Status): void {
    if (!wait.onProgress || isDeepStrictEqual(status, wait.reported)) return;
    wait.reported = status;
    try {
      wait.onProgress(status);
    } catch (error) {
      this.#abort(wait, error);
    }
  }

  #fail(wait: Wait, error: unknown): void {
    this.#detach(wait);
    if (retriable(error)) void this.#retry(wait);
    else wait.reject(error);
  }

  /** Waits with the same number of tries share a pause, and therefore their next request. */
  async #retry(wait: Wait): Promise<void> {
    const tries = wait.tries++;
    const pause = this.#pauses.get(tries) ?? sleep(backoff(tries)).then(() => this.#pauses.delete(tries));
    this.#pauses.set(tries, pause);
    await pause;
    this.#enqueue(wait);
  }

  #warn(error: unknown): void {
    this.http.logger.warn(`millrace: retrying: ${String(error)}`);
  }
}
