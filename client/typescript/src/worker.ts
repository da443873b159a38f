// The worker: receives jobs, keeps their leases, and settles them.
import { hostname } from 'node:os';
import { basename } from 'node:path';
import { format } from 'node:util';

import { Dead, MillraceError, Release, retriable, RetryIn, Snooze } from './errors.js';
import { backoff, refuseUnknown, type Request, sleep, type Transport } from './http.js';
import { decodeMessage, encodeDuration, type Job, type MessageJSON, toBytes, utf8 } from './message.js';

/** What it returns or resolves to is the job's result. */
export type Handler = (job: Job) => unknown;

export interface WorkOptions {
  /** Jobs at a time. Default: 1. */
  concurrency?: number;
  /** How long jobs may run after a stop, before their signals abort. Default: 30 s. */
  drainTimeoutMs?: number;
  /** How long the lease of a job is extended. Default: 10 min. */
  extendForMs?: number;
  /** Create a missing topic and queue. Default: true. */
  create?: boolean;
  /** The worker's name in traces. Default: program@host:pid. */
  name?: string;
  /** Stops the worker, instead of SIGTERM and SIGINT. */
  signal?: AbortSignal;
}

interface Received {
  messages: (MessageJSON & { receipt: string; attempt: number })[];
  visibility_seconds: number;
}

interface Lease {
  job: Job;
  receipt: string;
  visibilityMs: number;
  ends: number;
  cancel: AbortController;
}

interface Settlement {
  verb: 'ack' | 'nack' | 'dead' | 'release' | 'snooze' | 'extend';
  reason?: string;
  delay?: string;
  visibility?: string;
  result?: string;
}

/** A stop waits for the pending receive, because jobs in an abandoned response would lose an attempt. */
const RECEIVE_WAIT_MS = 2000;
const MAX_RECEIVE = 1000;
const MAX_REASON = 1024;
const SETTLE_TRIES = 3; // at least, so that a late settlement gets past nodes that are down
const MAX_TIMER_MS = 2 ** 31 - 1; // a longer timer fires at once

export class Worker {
  readonly #options: Required<Omit<WorkOptions, 'signal'>>;
  readonly #running = new Map<Lease, Promise<void>>();
  #drain?: NodeJS.Timeout; // set by the stop
  #drainOver = false;
  #onIdle?: () => void;

  constructor(
    private readonly http: Transport,
    private readonly path: string,
    private readonly handler: Handler,
    { concurrency = 1, drainTimeoutMs = 30_000, extendForMs = 600_000, create = true, name, ...rest }: Omit<WorkOptions, 'signal'>,
  ) {
    refuseUnknown(rest);
    if (typeof handler !== 'function') throw new TypeError('the handler must be a function');
    if (!(Number.isInteger(concurrency) && concurrency > 0 && drainTimeoutMs >= 0 && extendForMs >= 0)) {
      throw new RangeError('concurrency must be a positive integer, and drainTimeoutMs and extendForMs must not be negative');
    }
    name ??= `${basename(process.argv[1] ?? 'node').slice(0, 30)}@${hostname().slice(0, 64)}:${process.pid}`;
    this.#options = { concurrency, drainTimeoutMs, extendForMs, create, name };
  }

  async run(signal?: AbortSignal): Promise<void> {
    if (signal?.aborted) return;
    const stop = (): void => {
      process.off('SIGTERM', stop).off('SIGINT', stop); // so that a second signal ends the process
      signal?.removeEventListener('abort', stop);
      this.#drain ??= setTimeout(() => this.#endDrain(), Math.min(this.#options.drainTimeoutMs, MAX_TIMER_MS));
    };
    if (signal) signal.addEventListener('abort', stop);
    else process.on('SIGTERM', stop).on('SIGINT', stop);
    try {
      await this.#receive();
    } finally {
      stop();
      await Promise.all(this.#running.values());
      clearTimeout(this.#drain);
    }
  }

  #endDrain(): void {
    this.#drainOver = true;
    for (const lease of this.#running.keys()) lease.cancel.abort(new Error('the drain timeout expired'));
  }

  async #receive(): Promise<void> {
    let { create } = this.#options;
    let failures = 0;
    while (!this.#drain) {
      const max = Math.min(this.#options.concurrency - this.#running.size, MAX_RECEIVE);
      if (max === 0) {
        await new Promise<void>(resolve => (this.#onIdle = resolve));
        continue;
      }
      const body = { max, wait: encodeDuration(RECEIVE_WAIT_MS), consumer: this.#options.name, create };
      try {
        const request: Request = { method: 'POST', path: `${this.path}/receive`, body, waitMs: RECEIVE_WAIT_MS };
        const { text } = await this.http.sendOnce(request);
        this.#start(JSON.parse(text) as Received);
        failures = 0;
        create = false; // recreating a deleted queue would run all jobs of the topic again
      } catch (error) {
        if (!retriable(error)) throw error;
        this.http.logger.warn(`millrace: cannot receive jobs, retrying: ${String(error)}`);
        await sleep(backoff(failures++));
      }
    }
  }

  #start(received: Received): void {
    const visibilityMs = received.visibility_seconds * 1000;
    for (const m of received.messages) {
      const cancel = new AbortController();
      const job = { ...decodeMessage(m), attempt: m.attempt, signal: cancel.signal };
      const lease = { job, receipt: m.receipt, visibilityMs, ends: performance.now() + visibilityMs, cancel };
      const done = this.#drain ? this.#settle(lease, { verb: 'release' }) : this.#process(lease);
      this.#running.set(lease, done.finally(() => {
        this.#running.delete(lease);
        this.#onIdle?.();
      }));
    }
  }

  async #process(lease: Lease): Promise<void> {
    const finished = new AbortController();
    const extending = this.#extend(lease, finished.signal).catch((error: unknown) => {
      if (finished.signal.aborted) return;
      this.#warn(lease, 'the lease is lost, so the job is cancelled', error);
      lease.cancel.abort(error);
    });
    let settlement: Settlement;
    try {
      settlement = this.#success(lease, await this.handler.call(undefined, lease.job));
    } catch (error) {
      settlement = this.#failure(lease, error);
    }
    finished.abort();
    await extending;
    await this.#settle(lease, settlement);
  }

  #success(lease: Lease, result: unknown): Settlement {
    try {
      return { verb: 'ack', result: result == null ? undefined : utf8.decode(toBytes(result)) };
    } catch (error) {
      this.#warn(lease, 'the job is acked without its result', error);
      return { verb: 'ack' };
    }
  }

  #failure(lease: Lease, error: unknown): Settlement {
    const chosen = error instanceof Dead || error instanceof RetryIn || error instanceof Snooze;
    const text = error instanceof Error ? String(error) : format(error);
    const reason = Buffer.from((chosen ? error.message : text).slice(0, MAX_REASON)).toString(); // without half a surrogate pair
    if (error instanceof Release) return { verb: 'release' };
    if (error instanceof Snooze) return { verb: 'snooze', reason, delay: encodeDuration(error.delayMs) };
    if (this.#drainOver && !chosen) {
      this.#warn(lease, 'released, because the drain timeout expired', text);
      return { verb: 'release' };
    }
    this.#warn(lease, 'failed', (!chosen && error instanceof Error && error.stack) || text);
    if (error instanceof Dead) return { verb: 'dead', reason };
    return { verb: 'nack', reason, delay: error instanceof RetryIn ? encodeDuration(error.delayMs) : undefined };
  }

  #request(lease: Lease, { verb, ...fields }: Settlement): Request {
    return { method: 'POST', path: `${this.path}/${verb}`, body: { receipts: [lease.receipt], ...fields } };
  }

  /** Extends the lease, and rejects when it ends nevertheless. */
  async #extend(lease: Lease, signal: AbortSignal): Promise<never> {
    const limit = performance.now() + this.#options.extendForMs;
    const request = { ...this.#request(lease, { verb: 'extend', visibility: encodeDuration(lease.visibilityMs) }), signal };
    try {
      while (performance.now() + lease.visibilityMs / 3 < limit) {
        await sleep(lease.visibilityMs / 3, signal);
        await this.http.send(request, { timeoutMs: (lease.visibilityMs * 2) / 3 });
        lease.ends = performance.now() + lease.visibilityMs;
      }
    } catch (error) {
      if (!retriable(error)) throw error;
      this.#warn(lease, 'cannot extend the lease', error);
    }
    await sleep(lease.ends - performance.now(), signal);
    throw new MillraceError('LEASE_LOST', 'the lease expired', 409);
  }

  async #settle(lease: Lease, settlement: Settlement): Promise<void> {
    const timeoutMs = Math.max(lease.visibilityMs / 3, 1000); // leaves a hung node before the lease ends
    for (let failures = 0; ; failures++) {
      try {
        await this.http.sendOnce(this.#request(lease, settlement), timeoutMs);
        return;
      } catch (error) {
        const status = error instanceof MillraceError ? error.status : 0;
        const late = this.#drainOver || performance.now() > lease.ends;
        if (settlement.result !== undefined && [400, 413, 501].includes(status)) {
          this.#warn(lease, 'the job is acked without its result', error);
          settlement = { verb: 'ack' };
        } else if (settlement.verb === 'snooze' && [404, 405, 501].includes(status)) {
          this.#warn(lease, 'cannot snooze, so the retry uses an attempt', error);
          settlement = { ...settlement, verb: 'nack' };
        } else if (!retriable(error) || (late && failures + 1 >= SETTLE_TRIES)) {
          this.#warn(lease, `${settlement.verb} is not confirmed; if no try took effect, the job runs again`, error);
          return;
        }
      }
      await sleep(backoff(failures));
    }
  }

  #warn({ job }: Lease, what: string, error: unknown): void {
    this.http.logger.warn(`millrace: ${job.topic}/${job.partition}@${job.offset}, attempt ${job.attempt}: ${what}: ${String(error)}`);
  }
}
