// Encodes messages, and joins those of one topic into batches.
import { setImmediate } from 'node:timers';

import { abortable } from './abort.js';
import { type Entry, hasRoom, notSent, type Outcome, PublishBatch } from './batch.js';
import { handledTopic } from './emitting.js';
import { isTooLarge, MillraceError, retriable } from './errors.js';
import { topicPath, type Transport } from './http.js';
import { Limiter } from './limiter.js';
import { encodeMessage, type MessageOptions, type NewMessage, toBytes } from './message.js';
import { KeyOrder, Turn } from './order.js';

/** A batch that joins single publishes. */
interface Joint {
  batch: PublishBatch;
  turn: Turn;
}

/** A topic with unfinished turns. */
interface Topic {
  requests: Limiter;
  order: KeyOrder;
  turns: number;
  /** The newest batch that waits for no other. */
  free?: Joint;
  /** The newest one for messages whose keys are in earlier batches. It is apart, so that it holds up no other key. */
  waiting?: Joint;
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

/** Keys with the same bytes have the same text. */
function textOf(key: string | Uint8Array): string {
  return typeof key === 'string' ? key : toBytes(key).toString();
}

/** Encodes all messages into requests, and collects their keys. An invalid one gets its outcome instead. */
function pack(messages: Iterable<NewMessage>, outcomes: Outcome[], keys: Set<string>): Packed[] {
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
    if (message.key != null) keys.add(textOf(message.key));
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

/** Adds a message to an open batch, and returns that. `earlier` has the previous message of its key. */
function joinOpen({ free, waiting }: Topic, entry: Entry, earlier?: Turn): Joint | undefined {
  const fitsFree = free && (!earlier || earlier === free.turn);
  if (fitsFree && free.batch.add(entry)) return free;
  const fitsWaiting = waiting && earlier && (earlier === waiting.turn || !waiting.turn.begun);
  return fitsWaiting && waiting.batch.add(entry) ? waiting : undefined;
}

export class Publisher {
  readonly #topics = new Map<string, Topic>();

  constructor(private readonly http: Transport) {}

  /** The message joins those of this turn of the event loop, and those that wait for a connection or an earlier batch. */
  publish(name: string, value: unknown, options: MessageOptions & { signal?: AbortSignal }): Promise<Outcome> {
    const outcome = new Promise<Outcome>(resolve => {
      const entry = entryOf(encodeMessage(value, options, ['signal']), Boolean(options.id), options.signal, resolve);
      this.#join(name, entry, options.key == null ? undefined : textOf(options.key));
    });
    return abortable(outcome, options.signal);
  }

  #join(name: string, entry: Entry, messageKey?: string): void {
    const handler = handlerOf(name);
    const key = keyOf(name, handler);
    let topic = this.#topics.get(key);
    const earlier = messageKey === undefined ? undefined : topic?.order.latest(messageKey);
    let joint = topic && joinOpen(topic, entry, earlier);
    if (!topic || !joint) {
      joint = { batch: new PublishBatch(this.http, topicPath(name), handler), turn: new Turn() };
      joint.batch.add(entry);
      topic = this.#enter(key);
      topic[earlier ? 'waiting' : 'free'] = joint;
      this.#sendSoon(key, topic, joint);
    }
    if (messageKey !== undefined) topic.order.add(joint.turn, messageKey);
  }

  #sendSoon(key: string, topic: Topic, { batch, turn }: Joint): void {
    setImmediate(() => void batch.send(topic.requests, turn).then(() => this.#leave(key, topic, turn)));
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
    const messageKeys = new Set<string>();
    const requests = pack(messages, outcomes, messageKeys);
    const topic = this.#enter(key);
    const turn = new Turn();
    for (const messageKey of messageKeys) topic.order.add(turn, messageKey);
    // This turn may wait for that batch, which therefore must not come to wait for this turn.
    if (messageKeys.size > 0) topic.waiting = undefined;
    let outage: Outcome | undefined;
    try {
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
        else await abortable(batch.send(topic.requests, turn), signal);
      }
    } finally {
      void this.#leave(key, topic, turn);
    }
    return outcomes;
  }

  #enter(key: string): Topic {
    const topic = this.#topics.getOrInsertComputed(key, () => ({ requests: new Limiter(REQUESTS_PER_TOPIC), order: new KeyOrder(), turns: 0 }));
    topic.turns++;
    return topic;
  }

  async #leave(key: string, topic: Topic, turn: Turn): Promise<void> {
    await topic.order.finish(turn);
    topic.turns--;
    if (topic.turns === 0) this.#topics.delete(key);
  }
}
