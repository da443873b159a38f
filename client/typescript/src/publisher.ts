// Encodes messages, and joins those of one topic into batches.
import { setImmediate } from 'node:timers';
import { isMapIterator, isSet, isSetIterator } from 'node:util/types';

import { abortable } from './abort.js';
import { type Entry, notSent, type Outcome, PublishBatch } from './batch.js';
import { handledTopic } from './emitting.js';
import { MillraceError, retriable } from './errors.js';
import { topicPath, type Transport } from './http.js';
import { Limiter } from './limiter.js';
import { encodeMessage, type MessageOptions, type NewMessage } from './message.js';

/** A topic with unfinished batches. */
interface Topic {
  requests: Limiter;
  batches: number;
  newest?: PublishBatch;
}

/** So that a topic without a leader leaves connections for the others. */
const REQUESTS_PER_TOPIC = 8;
/** How many batches of a publishMany are encoded at a time. */
const PART_BATCHES = 5;

/** The caller may change a container, for example to collect the next messages, while its first ones are being sent. */
function snapshot<T>(items: Iterable<T>): Iterable<T> {
  return Array.isArray(items) || isSet(items) || isSetIterator(items) || isMapIterator(items) ? [...items] : items;
}

/** `others` are the properties that the options may have besides their own. */
function entryOf(value: unknown, options: MessageOptions, others: string[], signal: AbortSignal | undefined, finish: Entry['finish']): Entry {
  const line = encodeMessage(value, options, others);
  return { line, bytes: Buffer.byteLength(line) + 1, hasId: Boolean(options.id), signal, finish, finished: false };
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
      const entry = entryOf(value, options, ['signal'], options.signal, resolve);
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

  /** Sends one batch at a time, which keeps the order. Only one part of the messages at a time is encoded. */
  async publishMany(name: string, messages: Iterable<NewMessage>, signal?: AbortSignal): Promise<Outcome[]> {
    signal?.throwIfAborted();
    const path = topicPath(name);
    const handler = handlerOf(name);
    const key = keyOf(name, handler);
    const outcomes: Outcome[] = [];
    let batches: PublishBatch[] = [];
    let outage: Outcome | undefined;
    let count = 0;
    const sendPart = async (): Promise<void> => {
      for (const batch of batches) {
        if (outage) batch.finishAll(outage); // or each batch would be retried for the whole timeout
        else await abortable(this.#send(key, this.#enter(key), batch), signal);
      }
      batches = [];
    };
    for (const message of snapshot(messages)) {
      const index = count++;
      const finish = (outcome: Outcome): void => {
        outcomes[index] = outcome;
        if (outcome instanceof Error && retriable(outcome)) outage ??= notSent();
      };
      let entry: Entry;
      try {
        entry = entryOf(message.value, message, ['value'], signal, finish);
      } catch (cause) {
        finish(new MillraceError('BAD_REQUEST', String(cause), 400, { cause }));
        continue;
      }
      if (batches.at(-1)?.add(entry)) continue;
      if (batches.length === PART_BATCHES) await sendPart();
      const batch = new PublishBatch(this.http, path, handler);
      batch.add(entry);
      batches.push(batch);
    }
    await sendPart();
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
