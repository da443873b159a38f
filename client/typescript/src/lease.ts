// One delivery: runs its handler, extends its lease, and decides how it is settled.
import { isUtf8 } from 'node:buffer';
import { performance } from 'node:perf_hooks';
import { clearTimeout, setTimeout } from 'node:timers';
import { isGeneratorObject } from 'node:util/types';

import { FULL_TOPIC_DELAY_MS, fullTopicRefusal, handledTopic } from './emitting.js';
import { Dead, MillraceError, Release, retriable, RetryIn, Snooze, withoutDetail } from './errors.js';
import { chosenReason, describe, truncate, unlessFailure } from './failure.js';
import { encodeFlow, isFlow, refuseFlowsIn } from './flow.js';
import type { Logger } from './http.js';
import type { Keeper } from './keeper.js';
import { type ActiveJob, decodeMessage, type Job, type Status, TIMEOUT_HEADER, toBytes } from './message.js';
import { isCallback } from './parts.js';
import { type Delivery, type Holder, LEASE_ENDED, LIMIT_PREFIX, type Settlement, type Settler } from './settler.js';
import { MAX_TIMER_MS } from './time.js';

/** What the leases of a worker share. */
export interface LeaseContext {
  queue: string;
  handler: (job: ActiveJob, lease: Lease) => unknown;
  readParts: (job: Job) => Promise<Status[]>;
  settler: Settler;
  keeper?: Keeper;
  logger: Logger;
  /** 0 = none. */
  timeoutMs: number;
  extendForMs: number;
  /** The handler has ignored its cancellation. */
  onAbandoned: (lease: Lease) => void;
  onReturned: (lease: Lease) => void;
}

/** How long a cancelled handler has to return. */
export const GRACE_MS = 1000;
const MAX_RESULT_BYTES = 1 << 20;
const MAX_PROGRESS_BYTES = 256;
/** Between the extensions that report progress. */
const PROGRESS_INTERVAL_MS = 1000;
const NO_PARTS: readonly Status[] = Object.freeze([]);

function timeoutOf({ headers }: Job): number | undefined {
  const text = headers[TIMEOUT_HEADER];
  const ms = typeof text === 'string' && /^\d+$/.test(text) ? Number(text) : 0;
  return ms > 0 && ms <= MAX_TIMER_MS ? ms : undefined;
}

function ackWith(receipt: string, result: Buffer): Settlement {
  if (isUtf8(result)) return { receipt, action: 'ack', result: result.toString() };
  return { receipt, action: 'ack', result_base64: result.toString('base64') };
}

// Node creates a controller's signal on first use, which costs more than the rest of a short job. The property is the
// job's own, so that a spread copies it.
const CONTROLLER = Symbol('controller');
const LAZY_SIGNAL: PropertyDescriptor & ThisType<{ [CONTROLLER]: AbortController }> = {
  enumerable: true,
  configurable: true,
  get() {
    return this[CONTROLLER].signal;
  },
  set(value: AbortSignal) {
    Object.defineProperty(this, 'signal', { value, writable: true });
  },
};

function jobOf(delivery: Delivery, queue: string, controller: AbortController, progress: ActiveJob['progress']): ActiveJob {
  const job = decodeMessage(delivery) as ActiveJob & { [CONTROLLER]: AbortController };
  job.attempt = delivery.attempt;
  job.queue = queue;
  job.parts = NO_PARTS;
  job.progress = progress;
  job[CONTROLLER] = controller;
  return Object.defineProperty(job, 'signal', LAZY_SIGNAL);
}

export class Lease implements Holder {
  ends: number;
  held = true;
  keepUntil = 0;
  reclaim = false;
  /** The job's own, or else the worker's. 0 = none. */
  timeoutMs = 0;
  /** An error that was logged for another job of its set. */
  loggedError?: unknown;
  readonly #controller = new AbortController();
  #extendUntil = 0;
  /** When the request was sent that last gave the lease its length. */
  #confirmedAt = 0;
  /** When the timeout of its handler ends. Not set until that starts. */
  #timesOutAt?: number;
  #settled = false;
  #concluded = false;
  /** A limit has refused its settlement, which is not concluded yet. */
  #waitsAtLimit = false;
  #drainOver = false;
  #extending = false;
  /** The latest text of the handler, and that of the last extension. */
  #progress?: string;
  #sentProgress?: string;
  /** No new text is sent before then. Infinite if the broker has refused one. */
  #progressAt = 0;
  #progressTimer?: NodeJS.Timeout;
  #renewal?: NodeJS.Timeout;
  #timeout?: NodeJS.Timeout;
  #grace?: NodeJS.Timeout;
  /** Replaces the grace period while the job is in a set, which has its own. */
  #onCancelInSet?: (reason: Error) => void;

  /** `response` is equal for jobs that arrived together. */
  constructor(private readonly context: LeaseContext, readonly delivery: Delivery, readonly visibilityMs: number, readonly response: number) {
    this.ends = performance.now() + visibilityMs;
  }

  get needsLease(): boolean {
    return this.held || this.#waitsAtLimit;
  }

  get keptOverdue(): boolean {
    const now = performance.now();
    return now >= this.#confirmedAt + this.visibilityMs && now < this.keepUntil;
  }

  /** Begins to keep the lease. `askedAt` is when the request for the job was sent. */
  hold(askedAt: number): void {
    this.#confirmedAt = askedAt;
    this.#keepFor(this.context.extendForMs);
  }

  async run(): Promise<void> {
    const { handler } = this.context;
    try {
      const job = jobOf(this.delivery, this.context.queue, this.#controller, text => this.#setProgress(text));
      this.timeoutMs = timeoutOf(job) ?? this.context.timeoutMs;
      if (isCallback(job)) job.parts = await this.#readParts(job);
      if (!this.mayStart()) throw new Release();
      this.#startTimeout(this.timeoutMs);
      const result = unlessFailure(await handledTopic.run(job.topic, handler, job, this));
      if (result && isGeneratorObject(result)) throw new TypeError('the handler returned a generator, whose code has not run');
      if (!this.#settled) this.#settle(this.#success(result));
    } catch (error) {
      if (!this.#settled) this.#settle(this.#failure(error));
    } finally {
      clearTimeout(this.#grace);
      this.context.onReturned(this);
    }
  }

  mayStart(): boolean {
    if (performance.now() < this.#confirmedAt + this.visibilityMs) return this.held;
    this.warn('not started', 'its lease may have ended');
    return false;
  }

  /** Stops the job's timeout, and keeps its lease until its set starts. */
  waitForSet(): void {
    clearTimeout(this.#timeout);
    this.#timesOutAt = undefined;
    this.#keepFor(Infinity);
    this.#onCancelInSet = () => undefined; // mayStart then leaves it out
  }

  startInSet(timeoutMs: number, onCancel: (reason: Error) => void): void {
    this.#keepFor(this.context.extendForMs);
    this.#startTimeout(timeoutMs);
    this.#onCancelInSet = onCancel;
  }

  release(): void {
    this.#settle({ receipt: this.delivery.receipt, action: 'release' });
  }

  endDrain(): void {
    this.#drainOver = true;
    this.#cancel(new Error('the drain timeout expired'));
  }

  keep(): boolean {
    const now = performance.now();
    if (now >= Math.min(this.#extendUntil, this.keepUntil)) return false;
    this.#waitsAtLimit = true;
    if (this.#extending) return true;
    // A timer, because the next try of the settlement may take most of the lease, or get no answer.
    clearTimeout(this.#renewal);
    this.#renewal = setTimeout(() => this.#extend(), Math.max(1, this.#confirmedAt + this.visibilityMs / 3 - now));
    return true;
  }

  extended(sentAt: number, error?: MillraceError): void {
    this.#extending = false;
    if (!error) {
      this.ends = performance.now() + this.visibilityMs;
      this.#confirmedAt = sentAt;
      this.#tellKeeper();
    }
    if (this.#waitsAtLimit && !error) this.keep();
    if (!this.held) return;
    if (!error) {
      this.#scheduleRenewal(sentAt);
      this.#scheduleProgress();
    } else if (error.retriable) {
      this.warn('cannot extend the lease', error);
      this.#lose();
    } else if (error.code === 'LEASE_LOST') {
      this.#lose(new MillraceError(error.code, LEASE_ENDED, error.status, { cause: error }));
    } else {
      this.#lose(error);
    }
  }

  extensionDropped(): void {
    this.#extending = false;
  }

  concluded(): void {
    this.#concluded = true;
    this.#waitsAtLimit = false;
    clearTimeout(this.#renewal);
    this.#tellKeeper();
  }

  warn(what: string, error: unknown): void {
    const { topic, partition, offset, attempt } = this.delivery;
    this.context.logger.warn(`millrace: ${topic}/${partition}@${offset}, attempt ${attempt}: ${what}: ${String(error)}`);
  }

  #keepFor(ms: number): void {
    this.#extendUntil = performance.now() + ms;
    this.keepUntil = this.#extendUntil;
    clearTimeout(this.#renewal);
    if (!this.#extending) this.#scheduleRenewal(this.#confirmedAt);
    this.#tellKeeper();
  }

  /** Is called whenever the times of the lease have changed. */
  #tellKeeper(): void {
    const { keeper } = this.context;
    if (this.#concluded || this.keepUntil === 0) {
      keeper?.forget(this);
      return;
    }
    // A handler that outlasts its timeout loses its job, although nothing can stop it.
    const timesOutAt = this.#settled ? undefined : this.#timesOutAt;
    const until = Math.min(this.keepUntil, timesOutAt ?? Infinity);
    const running = timesOutAt !== undefined;
    const busyUntil = running ? until : performance.now() + (this.context.timeoutMs || Infinity);
    const { visibilityMs, reclaim, delivery: { receipt } } = this;
    keeper?.note(this, { until, due: this.#confirmedAt + visibilityMs / 2, visibilityMs, busyUntil, running, reclaim, receipt });
  }

  #startTimeout(ms: number): void {
    if (ms > 0) this.#timeout = setTimeout(() => this.#timeOut(ms), ms);
    this.#timesOutAt = performance.now() + (ms || Infinity);
    this.#tellKeeper();
  }

  /** Counts from the request, because its answer may have waited while the process was blocked. */
  #scheduleRenewal(askedAt: number): void {
    const now = performance.now();
    this.#confirmedAt = askedAt;
    if (now + this.visibilityMs / 3 < this.#extendUntil) {
      this.#renewal = setTimeout(() => this.#extend(), Math.max(1, Math.ceil(askedAt + this.visibilityMs / 3 - now)));
    } else {
      this.#renewal = setTimeout(() => this.#lose(), Math.max(1, this.ends - now));
    }
  }

  /** Every extension repeats the progress, which a new leader has lost. */
  #extend(): void {
    const now = performance.now();
    clearTimeout(this.#renewal);
    clearTimeout(this.#progressTimer);
    this.#progressTimer = undefined;
    this.#extending = true;
    if (now >= this.#progressAt && this.#progress !== this.#sentProgress) {
      this.#sentProgress = this.#progress;
      this.#progressAt = now + PROGRESS_INTERVAL_MS;
    }
    const visibility = `${Math.ceil(this.visibilityMs)}ms`;
    this.context.settler.add(this, { receipt: this.delivery.receipt, action: 'extend', visibility, progress: this.#sentProgress });
  }

  #setProgress(text: string): void {
    if (typeof text !== 'string') throw new TypeError(`progress takes a string, not a ${typeof text}`);
    this.#progress = truncate(text, MAX_PROGRESS_BYTES);
    this.#scheduleProgress();
  }

  #scheduleProgress(): void {
    const busy = this.#extending || this.#progressTimer !== undefined;
    if (busy || !this.held || this.#progress === this.#sentProgress) return;
    const now = performance.now();
    const sendAt = Math.max(now, this.#progressAt);
    // One more millisecond, because a timer can fire that much early.
    if (sendAt < this.#extendUntil) this.#progressTimer = setTimeout(() => this.#extend(), Math.ceil(sendAt - now) + 1);
  }

  async #readParts(job: Job): Promise<Status[]> {
    try {
      return await this.context.readParts(job);
    } catch (error) {
      const problem = 'cannot read the parts of the batch';
      if (!retriable(error)) throw new Error(problem, { cause: error });
      this.warn(problem, error);
      throw new Snooze(1000, `${problem}: ${String(error)}`); // an outage must not use up its attempts
    }
  }

  #lose(error = new MillraceError('LEASE_LOST', 'the lease expired', 409)): void {
    this.held = false;
    clearTimeout(this.#progressTimer);
    this.keepUntil = 0;
    this.reclaim = false; // a cancelled handler may return without having done its work
    this.#tellKeeper();
    this.warn('the lease is lost, so the handler is cancelled', error);
    this.#cancel(error);
  }

  #timeOut(ms: number): void {
    const reason = `timed out after ${ms < 1000 ? `${ms}ms` : `${ms / 1000}s`}`;
    this.warn('failed', reason);
    this.#settle({ receipt: this.delivery.receipt, action: 'nack', reason });
    this.#cancel(new DOMException(reason, 'TimeoutError'));
  }

  #cancel(reason: Error): void {
    clearTimeout(this.#timeout);
    if (this.#onCancelInSet) this.#onCancelInSet(reason);
    else this.#startGrace(reason);
    this.#controller.abort(reason);
  }

  #startGrace(reason: Error): void {
    this.#grace ??= setTimeout(() => {
      // Only the drain timeout cancels a job whose lease is still held.
      this.warn(`the handler ignores job.signal, and is abandoned${this.held ? '; the job is released' : ''}`, reason);
      if (this.held) this.release();
      this.context.onAbandoned(this);
    }, GRACE_MS);
  }

  #settle(settlement: Settlement): void {
    this.#settled = true;
    // The outcome of a job that has used up extendForMs still waits for the broker.
    if (this.keepUntil > 0) this.keepUntil = performance.now() + this.context.extendForMs;
    this.held = false;
    this.#extending = false; // keep() must not wait for an earlier extension, which may be in a long backoff
    clearTimeout(this.#renewal);
    clearTimeout(this.#progressTimer);
    clearTimeout(this.#timeout);
    this.#tellKeeper();
    this.context.settler.add(this, settlement);
  }

  #success(result: unknown): Settlement {
    const { receipt } = this.delivery;
    if (result == null) return { receipt, action: 'ack' };
    if (isFlow(result)) return { receipt, action: 'ack', flow: encodeFlow(result) };
    let why: string;
    try {
      refuseFlowsIn(result);
      const bytes = toBytes(result);
      if (bytes.length <= MAX_RESULT_BYTES) return ackWith(receipt, bytes);
      why = `the result has ${bytes.length} bytes, and the limit is ${MAX_RESULT_BYTES}`;
    } catch (error) {
      if (error instanceof Dead) throw error;
      why = `the result cannot be encoded: ${describe(error).reason.replace(/\n.*/s, '')}`;
    }
    this.warn('the job is acked without its result', why);
    return { receipt, action: 'ack', result_error: why };
  }

  #failure(error: unknown): Settlement {
    const { receipt } = this.delivery;
    if (error instanceof Snooze) return { receipt, action: 'snooze', reason: chosenReason(error), delay: `${error.delayMs}ms` };
    if (error instanceof RetryIn) {
      this.warn('failed', error);
      return { receipt, action: 'nack', reason: chosenReason(error), delay: `${error.delayMs}ms` };
    }
    if (error instanceof Dead) {
      this.warn('failed', error);
      return { receipt, action: 'dead', reason: chosenReason(error) };
    }
    if (error instanceof Release) return { receipt, action: 'release' };
    const refusal = fullTopicRefusal(error);
    if (refusal) {
      this.warn('delayed, without using an attempt', refusal);
      return { receipt, action: 'snooze', reason: LIMIT_PREFIX + withoutDetail(refusal), delay: `${FULL_TOPIC_DELAY_MS}ms` };
    }
    const { reason, log } = describe(error);
    const logged = error !== undefined && error === this.loggedError;
    if (!logged) this.warn(this.#drainOver ? 'released, because the drain timeout expired' : 'failed', log);
    return this.#drainOver ? { receipt, action: 'release' } : { receipt, action: 'nack', reason };
  }
}
