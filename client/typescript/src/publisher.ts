// Encodes messages, and joins those of one topic into batches.
import { setImmediate } from 'node:timers';

import { abortable } from './abort.js';
import { Batch, type Entry, notSent, type Outcome } from './batch.js';
import { MillraceError, retriable } from './errors.js';
import { refuseUnknown, topicPath, type Transport } from './http.js';
import { Limiter } from './limiter.js';
import { encodeFields, type MessageOptions, type NewMessage, TIMEOUT_HEADER, toBytes } from './message.js';
import { encodeDuration, limitMs, MAX_TIMER_MS } from './time.js';

/** A topic with unfinished batches. */
interface Topic {
  requests: Limiter;
  batches: number;
  newest?: Batch;
}

/** So that a topic without a leader leaves connections for the others. */
const REQUESTS_PER_TOPIC = 8;
const OPTIONS = new Set(['key', 'headers', 'priority', 'id', 'delayMs', 'ttlMs', 'jobTimeoutMs']);

/** `other` is the one property that the options may have besides their own. */
function entryOf(value: unknown, options: MessageOptions, other: string, signal: AbortSignal | undefined, finish: Entry['finish']): Entry {
  for (const name of Object.keys(options)) {
    if (name !== other && !OPTIONS.has(name)) refuseUnknown({ [name]: true });
  }
  const { key, priority, id, delayMs } = options;
  const ttlMs = limitMs('ttlMs', options.ttlMs);
  const timeoutMs = Math.min(limitMs('jobTimeoutMs', options.jobTimeoutMs), MAX_TIMER_MS);
  const headers = timeoutMs ? { ...options.headers, [TIMEOUT_HEADER]: String(timeoutMs) } : options.headers;
  const fields = encodeFields(value, key, headers, id);
  const delivery = priority || ttlMs || delayMs !== undefined
    ? { ...(priority && { priority }), delay: encodeDuration('delayMs', delayMs), ttl: encodeDuration('ttlMs', ttlMs || undefined) }
    : undefined;
  const line = delivery ? `{${fields},${JSON.stringify(delivery).slice(1)}` : `{${fields}}`;
  const keyText = key == null || typeof key === 'string' ? key : toBytes(key).toString();
  return { line, bytes: Buffer.byteLength(line) + 1, fields, delivery, key: keyText, hasId: Boolean(id), signal, finish, finished: false };
}

export class Publisher {
  readonly #topics = new Map<string, Topic>();

  constructor(private readonly http: Transport) {}

  /** The message joins those of this turn of the event loop, and those that wait for a connection. */
  publish(name: string, value: unknown, options: MessageOptions & { signal?: AbortSignal }): Promise<Outcome> {
    const outcome = new Promise<Outcome>(resolve => {
      const entry = entryOf(value, options, 'signal', options.signal, resolve);
      if (this.#topics.get(name)?.newest?.add(entry)) return;
      const batch = new Batch(this.http, topicPath(name));
      const topic = this.#enter(name);
      batch.add(entry);
      topic.newest = batch;
      setImmediate(() => void this.#send(name, topic, batch));
    });
    return abortable(outcome, options.signal);
  }

  /** Sends one batch at a time, which keeps the order. */
  async publishMany(name: string, messages: Iterable<NewMessage>, signal?: AbortSignal): Promise<Outcome[]> {
    signal?.throwIfAborted();
    const path = topicPath(name);
    const outcomes: Outcome[] = [];
    const batches: Batch[] = [];
    let outage: Outcome | undefined;
    let count = 0;
    for (const message of messages) {
      const index = count++;
      const finish = (outcome: Outcome): void => {
        outcomes[index] = outcome;
        if (outcome instanceof Error && retriable(outcome)) outage ??= notSent();
      };
      try {
        const entry = entryOf(message.value, message, 'value', signal, finish);
        while (!batches.at(-1)?.add(entry)) batches.push(new Batch(this.http, path));
      } catch (cause) {
        finish(new MillraceError('BAD_REQUEST', String(cause), 400, { cause }));
      }
    }
    for (const batch of batches) {
      if (outage) batch.finishAll(outage); // or each batch would be retried for the whole timeout
      else await abortable(this.#send(name, this.#enter(name), batch), signal);
    }
    return outcomes;
  }

  #enter(name: string): Topic {
    const topic = this.#topics.get(name) ?? { requests: new Limiter(REQUESTS_PER_TOPIC), batches: 0 };
    this.#topics.set(name, topic);
    topic.batches++;
    return topic;
  }

  async #send(name: string, topic: Topic, batch: Batch): Promise<void> {
    await batch.send(topic.requests);
    topic.batches--;
    if (topic.batches === 0) this.#topics.delete(name);
  }
}
