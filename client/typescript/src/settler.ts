// Joins a worker's acks, other settlements and extensions into requests, which also bring its next jobs.
// Separate requests would cost both sides nearly twice the CPU time. A slot starts its next job before the ack is
// confirmed, or it would wait for a flush after every job.
import { performance } from 'node:perf_hooks';
import { setTimeout } from 'node:timers';

import { errorOf, isUnwanted, LIMIT_CODES, type MillraceError, type Problem, requestError, withoutDetail } from './errors.js';
import { truncate } from './failure.js';
import { parseObject, type Request, type Transport } from './http.js';
import type { MessageJSON } from './message.js';
import { Throttle } from './throttle.js';
import { backoff } from './time.js';

export type Delivery = MessageJSON & { receipt: string; attempt: number };

export interface Received {
  messages?: Delivery[];
  visibility_seconds: number;
}

interface Answer extends Received {
  results: { error?: Problem }[];
}

export interface Settlement {
  receipt: string;
  action: 'ack' | 'nack' | 'dead' | 'release' | 'snooze' | 'extend';
  reason?: string;
  delay?: string;
  visibility?: string;
  result?: string;
  result_base64?: string;
  result_error?: string;
  progress?: string;
  /** The member "then", "batch" or "publish", as JSON. */
  flow?: string;
  reclaim?: true;
}

/** What the settler needs of a lease. */
export interface Holder {
  readonly visibilityMs: number;
  /** When the lease ends, at the latest. */
  readonly ends: number;
  /** Until when requests are repeated although the lease may have run out. 0 = the job was given up. */
  readonly keepUntil: number;
  /** Whether the worker still wants the job, although the lease may have run out. */
  readonly keptOverdue: boolean;
  /** The lease has run out during an outage, so its requests ask for the job back. */
  reclaim: boolean;
  readonly delivery: Delivery;
  /** False once the handler has an outcome, or the lease is lost. */
  readonly held: boolean;
  /** Whether its handler runs, or its settlement waits at a limit. */
  readonly needsLease: boolean;
  /** Keeps extending the lease while its settlement waits. Returns false if it cannot be kept. */
  keep(): boolean;
  /** Reports the outcome of an extension that was sent at this time. */
  extended(sentAt: number, error?: MillraceError): void;
  /** Reports that an extension was no longer needed, and gets no outcome. */
  extensionDropped(): void;
  /** Reports that its settlement needs no further request. */
  concluded(): void;
  warn(what: string, error: unknown): void;
}

interface Item {
  holder: Holder;
  settlement: Settlement;
  failures: number;
}

/** The broker answers LEASE_LOST alike in all these cases. */
export const LEASE_ENDED = 'the job was cancelled, purged or expired, or its lease ended; see its status';

const MAX_REQUESTS = 4;
/**
 * A request gets its jobs ahead of its results only while fewer others are unanswered. That bounds the jobs that run
 * again if the broker fails, and leaves a worker with one slot a request for its extensions.
 */
const MAX_AHEAD = 2;
/** With results or reasons of 1 KiB, this stays below the usual limit of proxies. */
const MAX_ITEMS = 500;
/** At least, so that a late settlement gets past nodes that are down. */
const SETTLE_TRIES = 3;
/** The characters of results and flows in a request. A larger one is sent alone. */
const MAX_SIZE = 500_000;
/** No further attempt can cure these refusals of a flow. */
const INVALID_FLOW = ['BAD_REQUEST', 'BAD_NAME', 'TOO_LARGE', 'SCHEMA_VIOLATION'];
/** At most, between the tries of a settlement that a limit refuses. */
const LIMIT_PAUSE_MS = 500;
export const LIMIT_PREFIX = 'a limit refused the settlement: ';
/** A larger result is stored apart from its ack. */
const MAX_PLAIN_RESULT_BYTES = 1000;

/** Whether it stores more than a snooze does, so that a limit may refuse it and accept a snooze. */
function needsRoom({ flow, result = '', result_base64 = '' }: Settlement): boolean {
  return flow !== undefined || Buffer.byteLength(result) + Buffer.byteLength(result_base64, 'base64') > MAX_PLAIN_RESULT_BYTES;
}

function encodeItem({ settlement }: Item): string {
  const { flow } = settlement;
  if (!flow) return JSON.stringify(settlement);
  const json = JSON.stringify({ ...settlement, flow: undefined });
  return `${json.slice(0, -1)},${flow}}`;
}

/** Returns how to settle a job whose flow was refused. An ack without the flow would lose its steps. */
function refusedFlow(receipt: string, error: MillraceError): Settlement {
  const isFinal = INVALID_FLOW.includes(error.code) || isUnwanted(error);
  return { receipt, action: isFinal ? 'dead' : 'nack', reason: truncate(`the flow was refused: ${error.message}`) };
}

export class Settler {
  /** Set when the drain timeout has expired. Settlements are then given up before their leases end. */
  hurried = false;
  #queue: Item[] = [];
  #requests = 0;
  #pauses = 0;
  /** Their outcomes are on their way. */
  readonly #unsettled = new Set<Holder>();
  /** Those of them that return a job which the worker has already. */
  readonly #redelivered = new Set<Holder>();
  readonly #contested = new Set<Holder>();
  /** Those whose settlements wait at a limit, with the time of the first refusal. */
  readonly #limited = new Map<Holder, number>();
  readonly #throttle = new Throttle();

  /** `wake` is called when there is something to send, or a request has ended. `receiving` tells whether a request may bring jobs. */
  constructor(
    private readonly http: Transport,
    private readonly path: string,
    private readonly wake: () => void,
    private readonly receiving: () => boolean,
  ) {}

  /** Whether the worker must not receive, because it could get a job that it is asking back. */
  get contested(): boolean {
    return this.#contested.size > 0;
  }

  /** These jobs take slots, or the worker would run its whole backlog into the limit. */
  get waitingAtLimit(): number {
    return this.#limited.size;
  }

  get unsettled(): Iterable<Holder> {
    return this.#unsettled;
  }

  get queued(): boolean {
    return this.#queue.length > 0;
  }

  get canSend(): boolean {
    return this.queued && this.#requests < MAX_REQUESTS;
  }

  get idle(): boolean {
    return !this.queued && this.#requests === 0 && this.#pauses === 0;
  }

  /** Whether the next request takes the whole queue, and is no retry. Jobs in a response that is lost lose an attempt. */
  get canReceive(): boolean {
    return this.#queue[0]?.failures === 0 && this.#nextCount() === this.#queue.length;
  }

  add(holder: Holder, settlement: Settlement): void {
    if (settlement.action !== 'extend') this.#unsettled.add(holder);
    this.#queue.push({ holder, settlement, failures: 0 });
    this.wake();
  }

  /** Notes that `again`, which is being released, is a redelivery of the job that `earlier` has. */
  noteRedelivery(earlier: Holder, again: Holder): void {
    this.#contested.add(earlier);
    this.#redelivered.add(again);
  }

  /**
   * Sends one request, which asks for up to `max` jobs. It resolves when those have arrived, which may be before the
   * broker has flushed and confirmed the settlements. It does not reject.
   */
  send(max: number, consumer: string): Promise<Received | undefined> {
    return new Promise(resolve => {
      const getsJobsAhead = max > 0 && this.#requests < MAX_AHEAD;
      const onJobs = (line: string): void => resolve(parseObject(line) as Received | undefined);
      void this.#send(max, consumer, getsJobsAhead ? onJobs : undefined).then(answer => {
        resolve(answer);
        this.wake();
      });
    });
  }

  async #send(max: number, consumer: string, onFirstLine: Request['onFirstLine']): Promise<Received | undefined> {
    const items = this.#takeNext();
    if (!items[0]) return undefined;
    const timeoutMs = Math.max(items[0].holder.visibilityMs / 3, 1000); // leaves a hung node before the lease ends
    const sentAt = performance.now();
    const besideReceive = this.receiving() || this.#redelivered.size > 0;
    for (const { holder, settlement } of items) if (holder.reclaim) settlement.reclaim = true;
    const body = `{"items":[${items.map(encodeItem).join()}],"max":${max},"consumer":${JSON.stringify(consumer)}}`;
    const request: Request = { method: 'POST', path: `${this.path}/settle`, body, onFirstLine };
    let answer: Answer | undefined;
    let errors: (MillraceError | undefined)[] | undefined;
    this.#requests++;
    try {
      answer = await this.http.sendItems<Answer>(request, items.length, timeoutMs);
      errors = answer.results.map(({ error }) => error && errorOf(error));
    } catch (cause) {
      const error = requestError(cause);
      const tooLargeTogether = error.status === 413 && items.length > 1;
      if (!tooLargeTogether) errors = items.map(() => error);
    }
    const outcomes = errors ?? (await Promise.all(items.map(item => this.#sendAlone(item, timeoutMs))));
    this.#requests--;
    const again: Item[] = [];
    for (const [i, item] of items.entries()) {
      if (this.#mayReclaim(item, besideReceive, outcomes[i]) || !this.#conclude(item, sentAt, outcomes[i])) {
        again.push(item);
      } else if (item.settlement.action !== 'extend') {
        this.#unsettled.delete(item.holder);
        this.#redelivered.delete(item.holder);
        this.#limited.delete(item.holder);
        item.holder.concluded();
      }
    }
    this.#retry(again);
    return answer;
  }

  #takeNext(): Item[] {
    const needed: Item[] = [];
    for (const item of this.#queue.splice(0, this.#nextCount())) {
      if (this.#isNeeded(item)) needed.push(item);
      else item.holder.extensionDropped();
    }
    return needed;
  }

  #isNeeded({ holder, settlement }: Item): boolean {
    return settlement.action !== 'extend' || holder.needsLease;
  }

  /**
   * Returns how many items the next request takes. Retries travel apart from first tries, or a partition that is down
   * would hold up every request.
   */
  #nextCount(): number {
    const fresh = this.#queue[0]?.failures === 0;
    let size = 0;
    for (const [i, { settlement, failures }] of this.#queue.entries()) {
      size += (settlement.result ?? settlement.result_base64 ?? settlement.flow ?? '').length;
      const full = i === MAX_ITEMS || (i > 0 && size > MAX_SIZE);
      if (full || (failures === 0) !== fresh) return i;
    }
    return this.#queue.length;
  }

  /** Sends an item in a request of its own, after a proxy has refused the size of the joint one. */
  async #sendAlone(item: Item, timeoutMs: number): Promise<MillraceError | undefined> {
    const request: Request = { method: 'POST', path: `${this.path}/settle`, body: `{"items":[${encodeItem(item)}]}` };
    const deadline = Math.max(item.holder.ends, performance.now() + timeoutMs);
    try {
      const { results } = await this.http.pooled(deadline, () => this.http.sendItems<Answer>(request, 1, timeoutMs));
      const problem = results[0]?.error;
      return problem && errorOf(problem);
    } catch (cause) {
      return requestError(cause);
    }
  }

  /**
   * Returns whether to ask again for a job whose lease has run out during an outage. The refusal of a reclaim is final,
   * unless one of the worker's own receives may have held the job just then. So that the next try is certain, no further
   * receive starts while a lease is contested.
   */
  #mayReclaim(item: Item, besideReceive: boolean, error?: MillraceError): boolean {
    const { holder, settlement } = item;
    this.#contested.delete(holder);
    const superseded = settlement.action === 'extend' && !holder.held;
    if (error?.code !== 'LEASE_LOST' || superseded || !holder.keptOverdue) return false;
    if (settlement.reclaim && !besideReceive) return false;
    if (!settlement.reclaim) item.failures = 0; // the broker is back, and another worker could take the job during a long pause
    holder.reclaim = true;
    this.#contested.add(holder);
    return true;
  }

  /** Returns false if the item is to be sent again. */
  #conclude(item: Item, sentAt: number, error?: MillraceError): boolean {
    const { holder, settlement } = item;
    const { receipt, action } = settlement;
    const overdue = performance.now() >= Math.max(holder.ends, holder.keepUntil);
    if (action === 'extend') {
      if (error?.retriable && !overdue) return false;
      holder.extended(sentAt, error);
      return true;
    }
    if (!error) {
      if (this.#limited.has(holder) && needsRoom(settlement)) this.#throttle.accepted();
      return true;
    }
    if (LIMIT_CODES.includes(error.code) && this.#waitOrSnooze(item, error)) return false;
    if (settlement.flow && !error.retriable && error.code !== 'LEASE_LOST') {
      item.settlement = refusedFlow(receipt, error);
      holder.warn('failed', item.settlement.reason);
      return false;
    }
    const result = settlement.result ?? settlement.result_base64;
    if ((result ?? settlement.result_error) !== undefined && [400, 413].includes(error.status)) {
      item.settlement = { receipt, action };
      if (result !== undefined) {
        holder.warn('the job is acked without its result', error);
        item.settlement.result_error = `the result was refused: ${error.message}`;
      }
      return false;
    }
    const late = this.hurried || overdue;
    if (error.retriable && (!late || item.failures + 1 < SETTLE_TRIES)) return false;
    if (error.code === 'LEASE_LOST') {
      holder.warn(`${action} is refused`, item.failures > 0 ? `unless an earlier try took effect, ${LEASE_ENDED}` : LEASE_ENDED);
    } else {
      holder.warn(`${action} is not confirmed, so the job may run again`, error);
    }
    return true;
  }

  /** Takes the refusal of a settlement by a limit. Returns false if the job can neither keep its lease nor be snoozed. */
  #waitOrSnooze(item: Item, error: MillraceError): boolean {
    const { holder, settlement } = item;
    const now = performance.now();
    if (this.#throttle.takeLogTurn(now)) holder.warn('delayed, without using an attempt', LIMIT_PREFIX + error.message);
    const firstRefusedAt = this.#limited.get(holder) ?? now;
    this.#limited.set(holder, firstRefusedAt);
    const keepsLease = !this.hurried && holder.keep();
    if (!needsRoom(settlement)) return keepsLease;
    this.#throttle.refused(now);
    if (keepsLease && this.#throttle.mayWait(firstRefusedAt, now)) return true;
    const reason = LIMIT_PREFIX + withoutDetail(error);
    item.settlement = { receipt: settlement.receipt, action: 'snooze', reason, delay: `${this.#throttle.delayMs(now)}ms` };
    item.failures = 0; // the lease would not outlast a long pause
    this.#limited.delete(holder);
    return true;
  }

  #retry(items: Item[]): void {
    if (items.length === 0) return;
    let pause = backoff(Math.min(...items.map(item => item.failures)));
    const limited = items.find(item => this.#limited.has(item.holder));
    if (limited) pause = Math.min(pause, LIMIT_PAUSE_MS, limited.holder.visibilityMs / 10);
    for (const item of items) item.failures++;
    this.#pauses++;
    setTimeout(() => {
      this.#pauses--;
      this.#queue.push(...items);
      this.wake();
    }, pause);
  }
}
