import { MillraceError, retriable, UnknownOutcomeError } from './errors.js';
import type { Answer, ClientOptions, Method, Request } from './http.js';
import { refuseUnknown, sleep, topicPath, Transport } from './http.js';
import type { Content, MessageJSON, Page, Position, Published, Status, StatusJSON } from './message.js';
import { decodeMessage, decodeStatus, encodeContent, encodeDuration } from './message.js';
import { type Handler, Worker, type WorkOptions } from './worker.js';

export interface Abortable {
  signal?: AbortSignal;
}

export interface PublishOptions extends Content, Abortable {
  /** Makes a repeat within the topic's id_window a duplicate. */
  id?: string;
  delayMs?: number;
  ttlMs?: number;
}

export interface QueueOptions extends Abortable {
  /** Where a new queue starts. Default: 'start'. */
  start?: string;
  deadLetter?: string;
}

export interface ScheduleOptions extends Content, Abortable {
  cron?: string;
  zone?: string;
  everyMs?: number;
  missed?: 'latest' | 'all' | 'skip';
}

export interface ReadOptions extends Abortable {
  cursor?: string;
  /** Without a cursor: 'start' (the default), 'end', an offset, '-15m' or a time. */
  start?: string;
  limit?: number;
  waitMs?: number;
}

const LONG_POLL_MS = 20_000;
const UNITS_MS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };

function parseDuration(text: string): number {
  return [...text.matchAll(/(\d+)([a-z]+)/g)].reduce((sum, [, n, unit = '']) => sum + Number(n) * (UNITS_MS[unit] ?? 0), 0);
}

/** A client of the HTTP API. It needs no closing. */
export class Client {
  readonly #http: Transport;

  constructor(options: ClientOptions | string = {}) {
    this.#http = new Transport(typeof options === 'string' ? { urls: options } : options);
  }

  /** Stores a message once, or throws UnknownOutcomeError. Only one with an `id` is resent after a lost answer. */
  async publish(topic: string, value: unknown, options: PublishOptions = {}): Promise<Published> {
    const { key, headers, priority, id, delayMs, ttlMs, signal, ...rest } = options;
    refuseUnknown(rest);
    const request: Request = {
      method: 'POST',
      path: topicPath(topic, 'messages'),
      query: { priority, delay: encodeDuration(delayMs), ttl: encodeDuration(ttlMs) },
      body: { ...encodeContent(value, key, headers), id },
      contentType: 'application/x-ndjson',
      signal,
    };
    const began = performance.now();
    const { text } = await this.#http.send(request, { idempotent: false }).catch((error: unknown) => {
      if (id && error instanceof UnknownOutcomeError) return this.#republish(topic, request, began, error);
      throw error;
    });
    const { results, topic_id: topicId } = JSON.parse(text) as { results: [Partial<Published> & Position]; topic_id?: string };
    const { partition, offset, ticket, duplicate = false, cancelled = false } = results[0];
    return { partition, offset, ticket, topicId, duplicate, cancelled };
  }

  /** Repeats a publish that may be stored, as long as the topic remembers its ID. */
  async #republish(topic: string, request: Request, began: number, first: MillraceError): Promise<Answer> {
    try {
      const info = (await this.request('GET', topicPath(topic), undefined, { signal: request.signal })) as { settings: { id_window: string } };
      // The other half is for the last try to arrive.
      const left = (began + parseDuration(info.settings.id_window) - performance.now()) / 2;
      if (left > 0) return await this.#http.send(request, { timeoutMs: Math.min(left, this.#http.timeoutMs) });
    } catch (error) {
      if (!(error instanceof MillraceError) || error.code === 'ID_CONFLICT') throw error;
      throw new UnknownOutcomeError(`${first.detail}; then ${error.message}`);
    }
    throw new UnknownOutcomeError(`${first.detail}; not repeated, because the topic's id_window has passed`);
  }

  /** Creates the queue, or changes the given settings, such as `{ visibility: '2m', max_attempts: 10 }`. */
  async ensureQueue(
    topic: string,
    queue: string,
    settings: Record<string, string | number | boolean> = {},
    { start, deadLetter, signal, ...rest }: QueueOptions = {},
  ): Promise<void> {
    refuseUnknown(rest);
    const change: Request = { method: 'PATCH', path: topicPath(topic, 'queues', queue), body: { settings, dead_letter: deadLetter }, signal };
    try {
      const body = { ...change.body, name: queue, from: start, if_missing: true };
      await this.#http.send({ method: 'POST', path: topicPath(topic, 'queues'), body, signal });
    } catch (error) {
      if (!(error instanceof MillraceError && error.code === 'EXISTS')) throw error;
      await this.#http.send(change);
    }
  }

  /** Creates or updates a recurring message of an existing topic. Give either `cron` or `everyMs`. */
  async ensureSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions): Promise<void> {
    const { cron, zone, everyMs, missed, key, headers, priority, signal, ...rest } = options;
    refuseUnknown(rest);
    const body = { cron, zone, every: encodeDuration(everyMs), missed, priority, ...encodeContent(value, key, headers) };
    await this.request('PUT', topicPath(topic, 'cron', name), body, { signal });
  }

  /** Returns the messages after `cursor`, or without one, from `start`. */
  async read(topic: string, { cursor, start, limit, waitMs, signal, ...rest }: ReadOptions = {}): Promise<Page> {
    refuseUnknown(rest);
    const query = { cursor: cursor || undefined, from: start, limit, wait: encodeDuration(waitMs) };
    const { headers, text } = await this.#http.send({ method: 'GET', path: topicPath(topic, 'messages'), query, waitMs, signal });
    return {
      messages: text.split('\n').filter(Boolean).map(line => decodeMessage(JSON.parse(line) as MessageJSON)),
      cursor: (headers.get('Millrace-Cursor') ?? '') + (headers.get('Millrace-Cursor-Suffix') ?? ''),
      more: headers.get('Millrace-More') === 'true',
    };
  }

  /** Yields pages of messages as they arrive, and outlasts outages. */
  async *follow(topic: string, { cursor, ...options }: Omit<ReadOptions, 'waitMs'> = {}): AsyncGenerator<Page, void> {
    for (;;) {
      // The first read does not wait: repeating it would move a start such as 'end'.
      const page = await this.#persist(() => this.read(topic, { ...options, cursor, waitMs: cursor ? LONG_POLL_MS : 0 }), options.signal);
      cursor = page.cursor;
      if (page.messages.length > 0) yield page;
    }
  }

  /** Returns the status of a job, which is given by its position or its ID. */
  async status(topic: string, queue: string, job: Position | string, { signal, ...rest }: Abortable = {}): Promise<Status> {
    refuseUnknown(rest);
    return this.#status(topic, queue, job, 0, signal);
  }

  /** Returns the status once the job has ended, successfully or not. */
  async wait(topic: string, queue: string, job: Position | string, { signal, ...rest }: Abortable = {}): Promise<Status> {
    refuseUnknown(rest);
    const id = typeof job === 'string' ? job : undefined;
    for (;;) {
      // Resolve the job at once: during the wait, the topic may forget an ID or be replaced.
      const status = await this.#persist(() => this.#status(topic, queue, job, typeof job === 'string' || !job.topicId ? 0 : LONG_POLL_MS, signal, id), signal);
      if (status.ended) return status;
      job = status;
    }
  }

  /** `id` chooses among the messages that share a ticket. */
  async #status(topic: string, queue: string, job: Position | string, waitMs: number, signal?: AbortSignal, id?: string): Promise<Status> {
    const selector = typeof job === 'string'
      ? { id: job }
      : { partition: job.partition, topic_id: job.topicId, ...(job.offset == null ? { ticket: job.ticket, id } : { offset: job.offset }) };
    const query = { ...selector, wait: encodeDuration(waitMs) };
    const { text } = await this.#http.send({ method: 'GET', path: topicPath(topic, 'queues', queue, 'job'), query, waitMs, signal });
    return decodeStatus(JSON.parse(text) as StatusJSON);
  }

  /** Runs jobs until `signal` aborts, or without it until SIGTERM or SIGINT, and then drains. */
  async work(topic: string, queue: string, handler: Handler, { signal, ...options }: WorkOptions = {}): Promise<void> {
    await new Worker(this.#http, topicPath(topic, 'queues', queue), handler, options).run(signal);
  }

  /** Calls any JSON route, such as /v1/topics. Only GET and PUT are repeated after a lost answer. */
  async request(method: Method, path: string, body?: object, { signal, ...rest }: Abortable = {}): Promise<unknown> {
    refuseUnknown(rest);
    if (!path.startsWith('/')) throw new TypeError('the path must start with /');
    const { text } = await this.#http.send({ method, path, body, signal }, { idempotent: method === 'GET' || method === 'PUT' });
    return text ? JSON.parse(text) : undefined;
  }

  async #persist<T>(call: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    for (;;) {
      try {
        return await call();
      } catch (error) {
        if (!retriable(error)) throw error;
        this.#http.logger.warn(`millrace: retrying: ${String(error)}`);
        await sleep(1000, signal);
      }
    }
  }
}
