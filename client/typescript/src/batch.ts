// Sends messages of one topic together, and retries until each has its own outcome.
import { performance } from 'node:perf_hooks';

import { refusals } from './emitting.js';
import { errorOf, isBacklogFull, MillraceError, type Problem, requestError, stillUnknown, UnknownOutcomeError } from './errors.js';
import type { Request, Transport } from './http.js';
import type { Limiter } from './limiter.js';
import type { Position, Published } from './message.js';
import type { Turn } from './order.js';
import { parseDuration, sleep } from './time.js';

export type Outcome = Published | MillraceError;

/** One message. */
export interface Entry {
  line: string;
  bytes: number;
  hasId: boolean;
  signal?: AbortSignal;
  finish: (outcome: Outcome) => void;
  finished: boolean;
  /** Of its last try. */
  error?: MillraceError;
  /** Of the first try that may have stored it. */
  unknown?: UnknownOutcomeError;
}

interface Answer {
  topic_id?: string;
  results: (Position & Partial<Published> & { error?: Problem })[];
}

const MAX_MESSAGES = 2000;
/** Below the usual limit of proxies, 1 MiB. A larger message is sent alone. */
const MAX_BYTES = 1_000_000;

/** Whether a batch of `count` messages and `bytes` can take a message of `more` bytes. */
export function hasRoom(count: number, bytes: number, more: number): boolean {
  return count === 0 || (count < MAX_MESSAGES && bytes + more <= MAX_BYTES);
}

export function notSent(): MillraceError {
  return new MillraceError('NOT_SENT', 'an earlier message failed');
}

function finish(entry: Entry, outcome: Outcome): void {
  if (entry.finished) return;
  entry.finished = true;
  // An earlier try would have had the same conflict.
  entry.finish(outcome instanceof Error && outcome.code !== 'ID_CONFLICT' ? stillUnknown(entry.unknown, outcome) : outcome);
}

/** Records a failed try, and finishes the message unless it may be repeated. */
function fail(entry: Entry, error: MillraceError): void {
  entry.error = error;
  if (error instanceof UnknownOutcomeError) entry.unknown ??= error;
  if (!error.retriable || (entry.unknown && !entry.hasId)) finish(entry, error);
}

function failAll(entries: Entry[], error: MillraceError): void {
  for (const entry of entries) fail(entry, error);
}

export class PublishBatch {
  #entries: Entry[] = [];
  #bytes = 0;
  #deadline = 0;
  /** Set by the first try, which closes the batch. */
  #sentAt?: number;
  /** Until then the topic certainly remembers the IDs. Set after the first unknown outcome. */
  #repeatUntil?: number;

  /** `handler` is the topic, if its own handlers publish the messages. */
  constructor(private readonly http: Transport, private readonly path: string, private readonly handler?: string) {}

  /** Returns false if the batch is full or has been sent. */
  add(entry: Entry): boolean {
    if (this.#sentAt !== undefined || !hasRoom(this.#entries.length, this.#bytes, entry.bytes)) return false;
    this.#entries.push(entry);
    this.#bytes += entry.bytes;
    return true;
  }

  finishAll(outcome: Outcome): void {
    for (const entry of this.#entries) finish(entry, outcome);
  }

  /** Waits for its turn, and resolves when every message is finished. */
  async send(requests: Limiter, turn: Turn): Promise<void> {
    this.#deadline = performance.now() + this.http.timeoutMs;
    await turn.begin();
    for (let failures = 0; ; failures++) {
      await requests.run(() => this.#try());
      if (this.#repeatUntil === undefined && this.#entries.some(entry => !entry.finished && entry.unknown)) await this.#readIdWindow();
      this.#entries = this.#sendable(this.#entries);
      const error = this.#entries[0]?.error;
      if (!error) return;
      const pause = this.http.pauseAfter(error, failures);
      if (performance.now() + pause >= this.#deadline) {
        for (const entry of this.#entries) finish(entry, entry.error ?? error);
        return;
      }
      await sleep(pause);
    }
  }

  async #readIdWindow(): Promise<void> {
    try {
      const { text } = await this.http.send({ method: 'GET', path: this.path });
      const { settings } = JSON.parse(text) as { settings: { id_window: string } };
      const now = performance.now();
      // The other half of the remaining time is for the last try to arrive.
      this.#repeatUntil = now + ((this.#sentAt ?? 0) + parseDuration(settings.id_window) - now) / 2;
      this.#deadline = now + this.http.timeoutMs;
    } catch (error) {
      for (const entry of this.#entries) {
        if (entry.unknown) finish(entry, requestError(error));
      }
    }
  }

  /** Finishes the messages that must no longer be sent, and returns the rest. */
  #sendable(entries: Entry[]): Entry[] {
    return entries.filter(entry => {
      if (entry.finished) return false;
      if (entry.signal?.aborted) {
        finish(entry, new MillraceError('NOT_SENT', 'the call was aborted'));
      } else if (entry.unknown && performance.now() >= (this.#repeatUntil ?? 0)) {
        finish(entry, new MillraceError('NOT_SENT', "not repeated, because the topic's id_window has passed"));
      }
      return !entry.finished;
    });
  }

  async #try(): Promise<void> {
    const first = this.#sentAt === undefined;
    this.#sentAt ??= performance.now();
    const post = (): Promise<void> => {
      // The wait behind other batches must not use up the time for retries.
      if (first) this.#deadline = performance.now() + this.http.timeoutMs;
      return this.#postOrSplit(this.#entries);
    };
    try {
      await this.http.pooled(this.#deadline, post);
    } catch (cause) {
      failAll(this.#entries, requestError(cause));
    }
  }

  /** Sends the messages in halves if a proxy limits the size. */
  async #postOrSplit(candidates: Entry[]): Promise<void> {
    const entries = this.#sendable(candidates);
    try {
      await this.#post(entries);
    } catch (cause) {
      const error = requestError(cause);
      const tooLargeTogether = error.status === 413 && entries.length > 1;
      if (tooLargeTogether) await this.#postHalves(entries);
      else failAll(entries, error);
    }
  }

  async #postHalves(entries: Entry[]): Promise<void> {
    const half = Math.floor(entries.length / 2);
    const earlier = entries.slice(0, half);
    const later = entries.slice(half);
    await this.#postOrSplit(earlier);
    const wouldOvertake = earlier.some(entry => !entry.finished);
    if (wouldOvertake) failAll(later, notSent());
    else await this.#postOrSplit(later);
  }

  async #post(entries: Entry[]): Promise<void> {
    if (entries.length === 0) return;
    const lines = entries.map(entry => entry.line).join('\n');
    const request: Request = { method: 'POST', path: `${this.path}/batch`, lines, handler: this.handler };
    const { results, topic_id: topicId } = await this.http.sendItems<Answer>(request, entries.length);
    results.forEach(({ error, partition, offset, ticket, duplicate = false, cancelled = false }, i) => {
      const entry = entries[i] as Entry;
      if (error) fail(entry, this.#noted(errorOf(error)));
      else finish(entry, { partition, offset, ticket, topicId, duplicate, cancelled });
    });
  }

  #noted(error: MillraceError): MillraceError {
    if (this.handler && isBacklogFull(error)) refusals.add(error);
    return error;
  }
}
