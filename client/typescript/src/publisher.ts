// Encodes messages, and joins those of one topic into batches.
import { setImmediate } from 'node:timers';

import { abortable } from './abort.js';
import { type Entry, hasRoom, notSent, type Outcome, PublishBatch } from './batch.js';
import { handledTopic } from './emitting.js';
import { isTooLarge, MillraceError, retriable } from './errors.js';
import { topicPath, type Transport } from './http.js';
import { Limiter } from './limiter.js';
import { encodeMessage, type MessageOptions, type NewMessage } from './message.js';

/** A topic with unfinished batches. */
interface Topic {
  requests: Limiter;
  batches: number;
  newest?: PublishBatch;
}

/** One request of a publishMany, in the compact form in which it waits for its turn. */
interface Packed {
  lines: Buffer;
  /** Of each line's message in the call. */
  indexes: number[];
  hasId: boolean[];
}

/** So that a topic without a leader leaves connections for the others. */
const REQUESTS_PER_TOPIC = 8;

function sizeOf(line: string): number {
  return Buffer.byteLength(line) + 1;
}

function entryOf(line: string, hasId: boolean, signal: AbortSignal | undefined, finish: Entry['finish']): Entry {
  return { line, bytes: sizeOf(line), hasId, signal, finish, finished: false };
}

/** Encodes all messages into requests. An invalid one gets its outcome instead. */
function pack(messages: Iterable<NewMessage>, outcomes: Outcome[]): Packed[] {
  const requests: Packed[] = [];
  const lines: string[] = [];
  const indexes: number[] = [];
  const hasId: boolean[] = [];
  let bytes = 0;
  const endRequest = (): void => {
    requests.push({ lines: Buffer.from(lines.splice(0).join('\n')), indexes: indexes.splice(0), hasId: hasId.splice(0) });
    bytes = 0;
  };
  let count = 0;
  for (const message of messages) {
    const index = count++;
    let line: string;
    try {
      line = encodeMessage(message.value, message, ['value']);
    } catch (cause) {
      if (isTooLarge(cause)) outcomes[index] = cause;
      else outcomes[index] = new MillraceError('BAD_REQUEST', String(cause), 400, { cause });
      continue;
    }
    const size = sizeOf(line);
    if (!hasRoom(lines.length, bytes, size)) endRequest();
    lines.push(line);
    indexes.push(index);
    hasId.push(Boolean(message.id));
    bytes += size;
  }
  if (lines.length > 0) endRequest();
  return requests;
}

/** Returns the topic if the caller is one of its handlers. */
function handlerOf(topic: string): string | undefined {
  return handledTopic.getStore() === topic ? topic : undefined;
}

/** The handlers of a topic have batches of their own, because a full topic accepts only those. */
function keyOf(topic: string, handler?: string): string {
  return handler ? `handler/${topic}` : `other/${topic}`;
}

export class Publisher {
  readonly #topics = new Map<string, Topic>();

  constructor(private readonly http: Transport) {}

  /** The message joins those of this turn of the event loop, and those that wait for a connection. */
  publish(name: string, value: unknown, options: MessageOptions & { signal?: AbortSignal }): Promise<Outcome> {
    const outcome = new Promise<Outcome>(resolve => {
      const entry = entryOf(encodeMessage(value, options, ['signal']), Boolean(options.id), options.signal, resolve);
      const handler = handlerOf(name);
      const key = keyOf(name, handler);
      if (this.#topics.get(key)?.newest?.add(entry)) return;
      const batch = new PublishBatch(this.http, topicPath(name), handler);
      const topic = this.#enter(key);
      batch.add(entry);
      topic.newest = batch;
      setImmediate(() => void this.#send(key, topic, batch));
    });
    return abortable(outcome, options.signal);
  }

  /**
   * Encodes all messages before it returns, so that the caller may change them, and an exception of their iterator
   * means that none is stored. It sends one batch at a time, which keeps the order.
   */
  async publishMany(name: string, messages: Iterable<NewMessage>, signal?: AbortSignal): Promise<Outcome[]> {
    signal?.throwIfAborted();
    const path = topicPath(name);
    const handler = handlerOf(name);
    const key = keyOf(name, handler);
    const outcomes: Outcome[] = [];
    const requests = pack(messages, outcomes);
    let outage: Outcome | undefined;
    for (let request = requests.shift(); request; request = requests.shift()) {
      const batch = new PublishBatch(this.http, path, handler);
      const lines = request.lines.toString().split('\n');
      for (const [i, index] of request.indexes.entries()) {
        const finish = (outcome: Outcome): void => {
          outcomes[index] = outcome;
          if (outcome instanceof Error && retriable(outcome)) outage ??= notSent();
        };
        batch.add(entryOf(lines[i] as string, request.hasId[i] as boolean, signal, finish));
      }
      if (outage) batch.finishAll(outage); // or each batch would be retried for the whole timeout
      else await abortable(this.#send(key, this.#enter(key), batch), signal);
    }
    return outcomes;
  }

  #enter(key: string): Topic {
    const topic = this.#topics.get(key) ?? { requests: new Limiter(REQUESTS_PER_TOPIC), batches: 0 };
    this.#topics.set(key, topic);
    topic.batches++;
    return topic;
  }

  async #send(key: string, topic: Topic, batch: PublishBatch): Promise<void> {
    await batch.send(topic.requests);
    topic.batches--;
    if (topic.batches === 0) this.#topics.delete(key);
  }
}
