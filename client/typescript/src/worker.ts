// The worker: fills its slots with jobs, and drains when it is stopped.
import { hostname } from 'node:os';
import { basename } from 'node:path';
import { performance } from 'node:perf_hooks';
import { clearTimeout, setImmediate, setTimeout } from 'node:timers';
import { isGeneratorFunction } from 'node:util/types';

import { MillraceError, retriable } from './errors.js';
import { hooked } from './hook.js';
import { suggestsOverload, type Transport } from './http.js';
import { Keeper } from './keeper.js';
import { Lease, type LeaseContext } from './lease.js';
import type { ActiveJob, Job } from './message.js';
import { refuseUnknown } from './options.js';
import { readParts } from './parts.js';
import type { Collector, SetOptions } from './sets.js';
import { type Received, Settler } from './settler.js';
import { withSignals } from './signals.js';
import { backoff, limitMs, MAX_TIMER_MS, sleep } from './time.js';

/** Multiplies the pauses between receives that an overloaded broker has refused. */
const OVERLOAD_BACKOFF = 8;
const LEAVE_TIMEOUT_MS = 1000;
/** A slot's next job starts before the settlements of the last ones are confirmed. */
const LEASES_PER_SLOT = 5;

/** What it returns or resolves to is the job's result, or a flow. `work` also takes a function of an ActiveJob. */
export type Handler = (job: Job) => unknown;

export interface WorkOptions {
  /** Jobs at a time. Default: 1. */
  concurrency?: number;
  /** How long a handler may run, before it is cancelled and the attempt fails. Default: no limit. */
  timeoutMs?: number;
  /** How long jobs may run after a stop, before they are cancelled and released. Default: 30 s. */
  drainTimeoutMs?: number;
  /** How long the lease of a job is extended. Default: as long as its handler runs. */
  extendForMs?: number;
  /** Create a missing topic and queue. Default: true. */
  create?: boolean;
  /** The filter of a new queue, such as 'type=order.*'. An existing queue must have this filter at the start. */
  match?: string;
  /** The revision of `match`, from 1. A queue with a higher revision is accepted with any filter. */
  revision?: number;
  /** The worker's name in traces. Default: program@host:pid. */
  name?: string;
  /** Stops the worker, instead of SIGTERM and SIGINT. */
  signal?: AbortSignal;
}

export interface WorkManyOptions extends Omit<WorkOptions, 'concurrency'>, SetOptions {}

// A stop waits for the pending receive, because jobs in an abandoned response would lose an attempt. So receives are
// short, and grow only while the queue stays empty. A lease is certain only from its request on, so they also stay
// within half of the visibility.
const MIN_RECEIVE_WAIT_MS = 250;
const MAX_RECEIVE_WAIT_MS = 2000;
const MAX_RECEIVE = 1000;

export function checkHandler(handler: unknown): void {
  if (typeof handler !== 'function' || isGeneratorFunction(handler)) throw new TypeError('the handler must be a function, and not a generator');
}

export class Worker {
  readonly #concurrency: number;
  /** Forms the sets of `workMany`. */
  readonly #collector?: Collector;
  readonly #drainTimeoutMs: number;
  readonly #name: string;
  readonly #settler: Settler;
  readonly #context: LeaseContext;
  /** Each has a slot. */
  readonly #running = new Set<Lease>();
  readonly #abandoned = new Set<Lease>();
  /** Slots for which a request is under way. */
  #reserved = 0;
  /** Those of them that a settlement has asked for. */
  #refills = 0;
  /** What a receive says about the queue. */
  #setup: Pick<WorkOptions, 'create' | 'match' | 'revision'>;
  #receiving = false;
  #receiveWaitMs = MIN_RECEIVE_WAIT_MS;
  #longestWaitMs = MAX_RECEIVE_WAIT_MS;
  #receiveFailures = 0;
  #responses = 0;
  #scheduled = false;
  /** Set by the stop. */
  #drain?: NodeJS.Timeout;
  readonly #stopping = new AbortController();
  #failure?: Error;
  #onDrained?: () => void;

  constructor(
    private readonly http: Transport,
    private readonly path: string,
    private readonly queue: string,
    handler: ((job: ActiveJob) => unknown) | Collector,
    { concurrency = 1, timeoutMs, drainTimeoutMs = 30_000, extendForMs = Infinity, create = true, match, revision, name, ...rest }: Omit<WorkOptions, 'signal'>,
  ) {
    refuseUnknown(rest);
    if (!(Number.isInteger(concurrency) && concurrency > 0 && drainTimeoutMs >= 0 && extendForMs >= 0 && (timeoutMs ?? 0) >= 0)) {
      throw new RangeError('concurrency must be a positive integer, and timeoutMs, drainTimeoutMs and extendForMs must not be negative');
    }
    this.#concurrency = concurrency;
    this.#drainTimeoutMs = Math.min(drainTimeoutMs, MAX_TIMER_MS);
    this.#setup = { create, match, revision };
    this.#name = name ?? `${basename(process.argv[1] ?? 'node').slice(0, 30)}@${hostname().slice(0, 64)}:${process.pid}`;
    this.#settler = new Settler(http, path, () => this.#wake(), () => this.#reserved > 0);
    const { hook } = http;
    const withHook = (inner: (job: ActiveJob) => unknown) => (hook ? hooked(hook, inner) : inner);
    let jobHandler: LeaseContext['handler'];
    if (typeof handler === 'function') {
      const single = withHook(handler);
      jobHandler = job => single(job);
    } else {
      this.#collector = handler;
      handler.onHung = count => this.#checkHung(count);
      handler.isRefilling = () => this.#settler.queued || this.#refills > 0;
      jobHandler = (job, lease) => withHook(() => handler.join(job, lease))(job);
    }
    const slots = this.#collector?.slots ?? concurrency;
    this.#context = {
      queue,
      handler: jobHandler,
      readParts: job => readParts(http, path, job, job.signal),
      settler: this.#settler,
      keeper: extendForMs > 0 && http.isPortable ? new Keeper(http, path, LEASES_PER_SLOT * slots) : undefined,
      logger: http.logger,
      timeoutMs: Math.min(limitMs('timeoutMs', timeoutMs), MAX_TIMER_MS),
      extendForMs,
      onAbandoned: lease => this.#abandon(lease),
      onReturned: lease => {
        if (!this.#running.delete(lease)) this.#abandoned.delete(lease);
        this.#wake();
      },
    };
  }

  async run(signal?: AbortSignal): Promise<void> {
    const stop = (): void => this.#stop();
    if (!signal) return withSignals(() => this.#work(), stop, this.http.logger);
    if (signal.aborted) return;
    signal.addEventListener('abort', stop);
    await this.#work().finally(() => signal.removeEventListener('abort', stop));
  }

  async #work(): Promise<void> {
    this.#wake();
    await new Promise<void>(resolve => (this.#onDrained = resolve));
    clearTimeout(this.#drain);
    this.#context.keeper?.close();
    await this.#leave();
    if (this.#failure) throw this.#failure;
  }

  /** Tells the broker that this worker has stopped. If that fails, the broker finds out by its silence. */
  async #leave(): Promise<void> {
    const body = { consumer: this.#name };
    await this.http.sendOnce({ method: 'POST', path: `${this.path}/leave`, body }, LEAVE_TIMEOUT_MS).catch(() => undefined);
  }

  #stop(failure?: Error): void {
    this.#failure ??= failure;
    this.#stopping.abort();
    this.#collector?.stop();
    this.#drain ??= setTimeout(() => {
      this.#settler.hurried = true;
      for (const lease of this.#running) lease.endDrain();
    }, this.#drainTimeoutMs);
    this.#wake();
  }

  #abandon(lease: Lease): void {
    this.#running.delete(lease);
    this.#abandoned.add(lease);
    this.#checkHung(this.#abandoned.size);
    this.#wake();
  }

  #checkHung(count: number): void {
    if (count > this.#concurrency && !this.#drain) {
      const detail = `${count} cancelled handlers have not returned; restart the process, and pass job.signal to what they await`;
      this.http.logger.warn(`millrace: the worker stops: ${detail}`);
      this.#stop(new MillraceError('HANDLERS_HUNG', detail, 409));
    }
  }

  /** Acts at the end of this turn of the event loop, so that all jobs that end in it share a request. */
  #wake(): void {
    if (this.#scheduled) return;
    this.#scheduled = true;
    setImmediate(() => {
      this.#scheduled = false;
      while (this.#settler.canSend) void this.#settle(this.#settler.canReceive ? this.#freeSlots() : 0);
      if (!this.#receiving && !this.#settler.queued && this.#freeSlots() > 0) void this.#receive(this.#freeSlots());
      this.#collector?.refilled();
      if (this.#drain && !this.#receiving && this.#running.size === 0 && this.#settler.idle) this.#onDrained?.();
    });
  }

  #freeSlots(): number {
    if (this.#drain || this.#settler.contested) return 0;
    const used = this.#running.size + this.#reserved + this.#settler.waitingAtLimit;
    const slots = this.#collector?.slots ?? this.#concurrency;
    return Math.max(0, Math.min(slots - used, MAX_RECEIVE));
  }

  async #settle(max: number): Promise<void> {
    const askedAt = performance.now();
    this.#reserved += max;
    this.#refills += max;
    const received = await this.#settler.send(max, this.#name);
    if (received) this.#start(received, askedAt);
    this.#reserved -= max;
    this.#refills -= max;
    this.#wake();
  }

  async #receive(max: number): Promise<void> {
    const askedAt = performance.now();
    // A long poll that is interrupted would check the filter again, which may have been changed meanwhile.
    const waitMs = this.#setup.match ? 0 : Math.min(this.#receiveWaitMs, this.#longestWaitMs);
    const body = { max, wait: `${waitMs}ms`, consumer: this.#name, ...this.#setup };
    this.#receiveWaitMs = Math.min(2 * this.#receiveWaitMs, MAX_RECEIVE_WAIT_MS);
    this.#receiving = true;
    this.#reserved += max;
    try {
      const { text } = await this.http.sendOnce({ method: 'POST', path: `${this.path}/receive`, body, waitMs });
      const received = JSON.parse(text) as Received;
      this.#start(received, askedAt);
      this.#receiveFailures = 0;
      this.#setup = { create: false }; // recreating a deleted queue would run all jobs of the topic again
    } catch (error) {
      if (retriable(error)) {
        this.http.logger.warn(`millrace: cannot receive jobs, retrying: ${String(error)}`);
        const pause = backoff(this.#receiveFailures++) * (suggestsOverload(error) ? OVERLOAD_BACKOFF : 1);
        await sleep(pause, this.#stopping.signal).catch(() => undefined);
      } else {
        this.#stop(error as Error);
      }
    }
    this.#reserved -= max;
    this.#receiving = false;
    this.#wake();
  }

  #start({ messages, visibility_seconds }: Received, askedAt: number): void {
    if (visibility_seconds > 0) this.#longestWaitMs = Math.max(Math.ceil((visibility_seconds * 1000) / 2), MIN_RECEIVE_WAIT_MS);
    if (this.#responses++ === 0) void this.#collector?.warnOfSettings(this.http, this.path, this.queue); // the queue exists now
    const retries = messages?.some(delivery => delivery.attempt > 1);
    const overdue = retries ? [...this.#running, ...this.#settler.unsettled].filter(held => held.keptOverdue) : [];
    const accepted: Lease[] = [];
    for (const delivery of messages ?? []) {
      const lease = new Lease(this.#context, delivery, visibility_seconds * 1000, this.#responses);
      this.#receiveWaitMs = MIN_RECEIVE_WAIT_MS;
      const earlier = overdue.find(held => held.delivery.partition === delivery.partition && held.delivery.offset === delivery.offset);
      if (earlier) this.#settler.noteRedelivery(earlier, lease);
      if (earlier || this.#drain) {
        lease.release();
      } else {
        this.#running.add(lease);
        lease.hold(askedAt);
        accepted.push(lease);
      }
    }
    for (const lease of accepted) void lease.run(); // only now, because the first handler may block
  }
}
