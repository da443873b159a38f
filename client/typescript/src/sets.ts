// Collects the jobs of `workMany` into sets. Each job's handler joins a set and waits for its own outcome, so every job
// keeps its lease and settlement.
import { AsyncResource } from 'node:async_hooks';
import { clearTimeout, setImmediate, setTimeout } from 'node:timers';

import { handledTopic } from './emitting.js';
import { Release } from './errors.js';
import { unlessFailure } from './failure.js';
import type { Logger, Transport } from './http.js';
import { GRACE_MS, type Lease } from './lease.js';
import type { ActiveJob } from './message.js';
import { MAX_TIMER_MS, wholeMs } from './time.js';

/**
 * Returns nothing, or an array with the result or the Error of each job. `signal` aborts at the timeout, at the end of a
 * drain, and when all jobs are cancelled or lost.
 */
// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- a function without `return` must be accepted
export type SetHandler = (jobs: ActiveJob[], signal: AbortSignal) => void | readonly unknown[] | Promise<void | readonly unknown[]>;

export interface SetOptions {
  /** Jobs in a set, at most; up to 1,000. Default: 100. */
  size?: number;
  /** How long a set waits for more jobs after its first. Default: 10 ms. */
  waitMs?: number;
  /** Sets at a time. Default: 1. */
  concurrency?: number;
}

const MAX_SIZE = 1000;
/** The largest consumer_in_flight. */
const MAX_SLOTS = 100_000;
/** The size of messages at which a set takes no more. */
const MAX_BYTES = 16 << 20;
/** A set of retries comes from one response, so its jobs have all arrived already. */
const RETRY_WAIT_MS = 1;
/** How long, at most, a set that is due waits for the answer to a settlement. */
const REFILL_WAIT_MS = 1000;
/** The key of the set that takes first deliveries. */
const FIRST = 'first';
const ATTEMPTS_HEADER = 'x-max-attempts';

interface Member {
  job: ActiveJob;
  lease: Lease;
  resolve: (result: unknown) => void;
  reject: (error: unknown) => void;
}

interface JobSet {
  /** Equal for jobs that may share a set. */
  key: string;
  members: Member[];
  bytes: number;
  timer?: NodeJS.Timeout;
  /** Set once it has been due while free slots were being filled. */
  hold?: 'waiting' | 'over';
}

type Outcome = PromiseSettledResult<unknown>;

function sizeOf({ key, headers, value }: ActiveJob): number {
  const headerBytes = Object.entries(headers).reduce((sum, [name, text]) => sum + name.length + text.length, 0);
  return value.length + (key?.length ?? 0) + headerBytes;
}

/** Reports whether a value has exactly the form of an element of the result of Promise.allSettled. */
function isOutcome(value: unknown): value is Outcome {
  if (typeof value !== 'object' || value === null || !('status' in value) || Object.keys(value).length !== 2) return false;
  return value.status === 'fulfilled' ? 'value' in value : value.status === 'rejected' && 'reason' in value;
}

/** Returns the result in an entry of the handler's array, or throws its error. */
async function resultOf(entry: unknown): Promise<unknown> {
  let result = await entry;
  if (isOutcome(result)) {
    if (result.status === 'rejected') throw result.reason;
    result = result.value;
  }
  return unlessFailure(result);
}

/** `given` is the handler's copy of `jobs`. */
async function outcomesOf(returned: unknown, jobs: ActiveJob[], given: ActiveJob[]): Promise<Outcome[]> {
  if (returned === undefined || returned === null) return jobs.map(() => ({ status: 'fulfilled', value: undefined }));
  unlessFailure(returned);
  if (!Array.isArray(returned)) throw new TypeError('the handler of a set must return nothing or an array');
  const outcomes = await Promise.allSettled(Array.from(returned, resultOf));
  if (outcomes.length !== jobs.length) throw new RangeError(`the handler returned ${outcomes.length} outcomes for ${jobs.length} jobs`);
  // The outcomes could be in either order, and a guess would ack the wrong jobs.
  if (jobs.some((job, i) => job !== given[i])) throw new TypeError('a handler that returns outcomes must not sort or change its array of jobs');
  return outcomes;
}

function release(members: Member[]): void {
  for (const member of members) member.reject(new Release());
}

export class Collector {
  /** How many jobs the sets can hold. */
  readonly slots: number;
  /** Is told how many handlers hang, whenever one more does. */
  onHung?: (count: number) => void;
  /** Whether a settlement is about to bring jobs for free slots. The worker calls `refilled` when that may have ended. */
  isRefilling?: () => boolean;
  readonly #size: number;
  readonly #waitMs: number;
  readonly #concurrency: number;
  /** The sets that take more jobs. */
  readonly #open = new Map<string, JobSet>();
  /** The sets that are full or have waited for long enough, oldest first. */
  readonly #due = new Set<JobSet>();
  /** The context of the caller of `workMany`. A set must not run in that of one job's hook. */
  readonly #scope = new AsyncResource('millrace.set');
  #running = 0;
  #hung = 0;
  #stopped = false;

  constructor(private readonly handler: SetHandler, private readonly logger: Logger, { size = 100, waitMs = 10, concurrency = 1 }: SetOptions) {
    if (!(Number.isInteger(size) && size >= 1 && size <= MAX_SIZE)) throw new RangeError(`size must be an integer from 1 to ${MAX_SIZE}`);
    if (size * concurrency > MAX_SLOTS) throw new RangeError(`size times concurrency must be at most ${MAX_SLOTS}`);
    if (waitMs < 0) throw new RangeError('waitMs must not be negative');
    this.slots = size * concurrency;
    this.#size = size;
    this.#waitMs = Math.min(wholeMs('waitMs', waitMs), MAX_TIMER_MS);
    this.#concurrency = concurrency;
  }

  /** Adds a job to a set, and returns its own outcome. */
  join(job: ActiveJob, lease: Lease): Promise<unknown> {
    if (this.#stopped || !lease.held) return Promise.reject(new Release());
    lease.waitForSet();
    return new Promise((resolve, reject) => this.#add({ job, lease, resolve, reject }));
  }

  refilled(): void {
    if (this.#open.get(FIRST)?.hold === 'waiting') this.#startSoon();
  }

  /** Releases the sets that have not started. */
  stop(): void {
    this.#stopped = true;
    for (const set of new Set([...this.#open.values(), ...this.#due])) {
      this.#seal(set);
      release(set.members);
    }
    this.#due.clear();
  }

  /** Logs the settings of the queue that work against sets. A worker may lack the right to read them. */
  async warnOfSettings(http: Transport, path: string, queue: string): Promise<void> {
    const settings = await http.sendOnce({ method: 'GET', path })
      .then(({ text }) => (JSON.parse(text) as { settings?: Record<string, string> }).settings)
      .catch(() => undefined);
    if (!settings || this.#size === 1) return;
    if (settings.max_attempts === '1') this.logger.warn(`millrace: queue ${queue} has max_attempts=1, so one error dead-letters a whole set`);
    for (const name of ['max_in_flight', 'consumer_in_flight']) {
      const limit = Number(settings[name]);
      if (limit < this.#size) this.logger.warn(`millrace: queue ${queue} has ${name}=${limit}, so sets of ${this.#size} jobs may not fill`);
    }
  }

  /**
   * Returns how large the set of a job may be.
   *
   * The broker makes its responses smaller near the queue's limit on attempts, and sends a last attempt alone. It does
   * neither for a queue without a limit, or for a job's own limit. So each failed attempt also quarters the set, and a
   * job with its own limit shares only a first attempt that is not its last.
   */
  #limitOf({ attempt, headers }: ActiveJob): number {
    const ownLimit = Number(headers[ATTEMPTS_HEADER]);
    if (ownLimit === 1 || (ownLimit > 0 && attempt > 1)) return 1;
    return Math.max(1, Math.floor(this.#size / 4 ** (attempt - 1)));
  }

  #add(member: Member): void {
    const { job, lease } = member;
    const limit = this.#limitOf(job);
    if (limit === 1) {
      this.#markDue({ key: 'alone', members: [member], bytes: 0 });
      return;
    }
    const isRetry = job.attempt > 1;
    const key = isRetry ? `${lease.response}#${job.attempt}` : FIRST;
    const set = this.#open.get(key) ?? this.#openSet(key, isRetry ? Math.min(this.#waitMs, RETRY_WAIT_MS) : this.#waitMs);
    set.members.push(member);
    set.bytes += sizeOf(job);
    if (set.members.length >= limit || set.bytes >= MAX_BYTES) {
      this.#seal(set);
      this.#markDue(set);
    }
  }

  #openSet(key: string, waitMs: number): JobSet {
    const set: JobSet = { key, members: [], bytes: 0, timer: setTimeout(() => this.#markDue(set), waitMs) };
    this.#open.set(key, set);
    return set;
  }

  #seal(set: JobSet): void {
    clearTimeout(set.timer);
    if (this.#open.get(set.key) === set) this.#open.delete(set.key);
  }

  #markDue(set: JobSet): void {
    this.#due.add(set);
    this.#startSoon();
  }

  /** Waits for the end of this turn of the event loop, so that the rest of a response gets its leases first. */
  #startSoon(): void {
    setImmediate(() => {
      for (const set of this.#due) {
        if (this.#running >= this.#concurrency) return;
        if (this.#holdsBack(set)) continue;
        this.#due.delete(set);
        this.#seal(set);
        void this.#scope.runInAsyncScope(() => this.#run(set));
      }
    });
  }

  /** A set with room waits for the jobs that take over free slots, or under a backlog it would never fill. */
  #holdsBack(set: JobSet): boolean {
    if (set !== this.#open.get(FIRST) || set.hold === 'over' || !this.isRefilling?.()) return false;
    if (!set.hold) {
      set.hold = 'waiting';
      set.timer = setTimeout(() => {
        set.hold = 'over';
        this.#startSoon();
      }, REFILL_WAIT_MS);
    }
    return true;
  }

  async #run(set: JobSet): Promise<void> {
    const members: Member[] = [];
    for (const member of set.members) {
      if (member.lease.mayStart()) members.push(member);
      else member.reject(new Release());
    }
    members.sort((a, b) => a.job.partition - b.job.partition || a.job.offset - b.job.offset);
    if (members.length === 0) return;

    this.#running++;
    const controller = new AbortController();
    let grace: NodeJS.Timeout | undefined;
    const hung = new Promise<undefined>(resolve => {
      controller.signal.addEventListener('abort', () => (grace = setTimeout(() => resolve(undefined), GRACE_MS)));
    });
    this.#startLeases(members, controller);
    const call = this.#call(members.map(member => member.job), controller.signal);
    const outcomes = await Promise.race([call, hung]);
    clearTimeout(grace);
    if (outcomes) this.#finish(members, outcomes);
    else this.#abandon(members, call);
    this.#running--;
    this.#startSoon();
  }

  /** Gives all jobs the shortest of their timeouts, and aborts the controller once all are cancelled. */
  #startLeases(members: Member[], controller: AbortController): void {
    const timeouts = members.map(({ lease }) => lease.timeoutMs).filter(ms => ms > 0);
    const timeoutMs = timeouts.length > 0 ? Math.min(...timeouts) : 0;
    const wanted = new Set(members);
    for (const member of members) {
      member.lease.startInSet(timeoutMs, reason => {
        wanted.delete(member);
        if (wanted.size === 0) controller.abort(reason);
      });
    }
  }

  async #call(jobs: ActiveJob[], signal: AbortSignal): Promise<Outcome[]> {
    const given = [...jobs];
    try {
      return await outcomesOf(await handledTopic.run(jobs[0]?.topic ?? '', this.handler, given, signal), jobs, given);
    } catch (reason) {
      return jobs.map(() => ({ status: 'rejected', reason }));
    }
  }

  #finish(members: Member[], outcomes: Outcome[]): void {
    const errors = new Set<unknown>();
    let repeats = 0;
    members.forEach(({ lease, resolve, reject }, i) => {
      const outcome = outcomes[i];
      if (outcome?.status === 'fulfilled') {
        resolve(outcome.value);
        return;
      }
      const error: unknown = outcome?.reason;
      if (errors.has(error)) {
        lease.loggedError = error;
        repeats++;
      }
      errors.add(error);
      reject(error);
    });
    if (repeats > 0) members[0]?.lease.warn('in its set', `${repeats + errors.size} of ${members.length} jobs have ended with an error`);
  }

  /** The jobs are released, unless their timeout has failed them already. */
  #abandon(members: Member[], call: Promise<unknown>): void {
    members[0]?.lease.warn('the handler of its set ignores its signal, and is abandoned', `${members.length} jobs`);
    release(members);
    this.#hung++;
    void call.then(() => this.#hung--);
    this.onHung?.(this.#hung);
  }
}
