import { clearTimeout, setTimeout } from 'node:timers';

import * as admin from './admin.js';
import type { QueueInfo, Redriven, RedriveOptions, ScheduleInfo, TopicInfo } from './admin.js';
import { type Answer, answerOf, type AskOptions, CALL_HEADER, checkReturns, newCallId, type Returns } from './ask.js';
import { type Declared, isComplete, sendChange, warnOfKept } from './declarations.js';
import { BatchError, retriable, saysExists } from './errors.js';
import type { Method } from './exchange.js';
import { around, copyMessage } from './hook.js';
import { type ClientOptions, type Request, topicPath, Transport } from './http.js';
import type { ActiveJob, Content, MessageOptions, NewMessage, Page, Position, Published, Status } from './message.js';
import { decodePage, encodeContent } from './message.js';
import { refuseUnknown } from './options.js';
import { Publisher } from './publisher.js';
import type { Rewound, WithdrawnRewind } from './rewind.js';
import { Collector, type SetHandler } from './sets.js';
import { DURATION_SETTINGS } from './settings.js';
import { encodeDuration, encodePosition, MAX_TIMER_MS, sleep, wholeMs } from './time.js';
import { cancelJob, checkWorker, fetchStatus, selectorOf, Waiter } from './waiter.js';
import { checkHandler, Worker, type WorkManyOptions, type WorkOptions } from './worker.js';

export interface Abortable {
  signal?: AbortSignal;
}

export interface PublishOptions extends MessageOptions, Abortable {}

export interface StatusOptions extends Abortable {
  /** Answer as `wait` does: for the last job that chains, replacements and redrives lead to. */
  follow?: boolean;
}

export interface WaitOptions extends Abortable {
  /** Gets the status whenever its state or progress has changed. If it throws, `wait` rejects. */
  onProgress?: (status: Status) => void;
  /** Reject at once with NoWorkerError if the job has not ended and the queue has no worker. */
  requireWorker?: boolean;
}

export interface RevisionOptions extends Abortable {
  /** Numbers this change, from 1. If a higher number is in force, nothing changes and a warning is logged. */
  revision?: number;
}

export interface TopicOptions extends RevisionOptions {
  /** Other settings return to the broker's defaults, unless that would remove or move messages. With a revision, only a higher one does that, also without this option. */
  complete?: boolean;
}

export interface PauseOptions extends Abortable {
  /** Resolve only when no job is leased. If `signal` ends the wait, the queue stays paused. */
  wait?: boolean;
}

export interface RewindOptions extends Abortable {
  /** Default: all. */
  partition?: number;
  /** Report the result without changing anything. */
  preview?: boolean;
}

export interface QueueOptions extends Abortable {
  /** Where a new queue starts. Default: 'start'. */
  start?: string | number | Date;
  /** The topic for dead jobs, or '-' to discard them. */
  deadLetter?: string;
  /** A filter, such as 'type=order.refunded,payment.*', or '-' to remove it. */
  match?: string;
  /** Numbers this declaration, from 1. If the queue has a higher number, nothing changes and a warning is logged. */
  revision?: number;
  /** The settings, filter and dead-letter topic that the call omits return to their defaults. With a revision, only a higher one does that, also without this option. */
  complete?: boolean;
}

export interface ScheduleOptions extends Content, Abortable {
  cron?: string;
  zone?: string;
  everyMs?: number;
  missed?: 'latest' | 'all' | 'skip';
  /** Numbers this declaration, from 1. If the schedule has a higher number, nothing changes and a warning is logged. */
  revision?: number;
}

export interface ReadOptions extends Abortable {
  cursor?: string;
  /** Without a cursor: 'start' (the default), 'end', an offset, '-15m' or a time. */
  start?: string | number | Date;
  /** Messages in a page, at most. Default: 10,000. */
  limit?: number;
  waitMs?: number;
}

/** How long an aborted `ask` tries to cancel its job. */
const WITHDRAW_TIMEOUT_MS = 2000;
const LONG_POLL_MS = 20_000;
/** Each request visits every partition, and the broker ends a page at 8 MiB anyway. */
const PAGE_LIMIT = 10_000;

function encodeSettings(settings: Record<string, string | number | boolean>): object {
  // 0 would remove the revision of a newer instance.
  if ('revision' in settings && !(Number(settings.revision) >= 1)) throw new RangeError('revision must be a whole number from 1');
  return Object.fromEntries(Object.entries(settings).map(([name, value]) => {
    return [name, typeof value === 'number' && DURATION_SETTINGS.includes(name) ? encodeDuration(name, value) : value];
  }));
}

/** A client of the HTTP API. It needs no closing. */
export class Client {
  readonly #http: Transport;
  readonly #publisher: Publisher;
  readonly #waiter: Waiter;

  constructor(options: ClientOptions | string = {}) {
    this.#http = new Transport(typeof options === 'string' ? { urls: options } : options);
    this.#publisher = new Publisher(this.#http);
    this.#waiter = new Waiter(this.#http);
  }

  /**
   * Stores a message once, or throws UnknownOutcomeError. Only one with an `id` is resent after a lost answer. The
   * messages of one key are stored in the order of the calls, also if those are not awaited.
   */
  async publish(topic: string, value: unknown, options: PublishOptions = {}): Promise<Published> {
    const { hook } = this.#http;
    if (!hook?.publish) return await this.#publish(topic, value, options);
    const { signal, ...content } = options;
    const message = copyMessage({ ...content, value });
    return around(next => hook.publish?.(topic, [message], next), () => {
      const { value, ...changed } = message;
      return this.#publish(topic, value, { ...changed, signal });
    });
  }

  async #publish(topic: string, value: unknown, options: PublishOptions): Promise<Published> {
    const outcome = await this.#publisher.publish(topic, value, options);
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  /** Stores messages, those of one key in order. If some fail, it throws BatchError, which has the outcome of each. */
  async publishMany(topic: string, messages: Iterable<NewMessage>, { signal, ...rest }: Abortable = {}): Promise<Published[]> {
    refuseUnknown(rest);
    const { hook } = this.#http;
    if (!hook?.publish) return this.#publishMany(topic, messages, signal);
    const copies = Array.from(messages, copyMessage);
    return around(next => hook.publish?.(topic, copies, next), () => this.#publishMany(topic, copies, signal));
  }

  async #publishMany(topic: string, messages: Iterable<NewMessage>, signal?: AbortSignal): Promise<Published[]> {
    const outcomes = await this.#publisher.publishMany(topic, messages, signal);
    if (outcomes.some(outcome => outcome instanceof Error)) throw new BatchError(outcomes);
    return outcomes as Published[];
  }

  /**
   * Creates the topic, or changes the given settings, such as `{ partitions: 8, retention: '30d' }`. A change needs the
   * right alter. Partitions cannot be removed.
   */
  async ensureTopic(topic: string, settings: Record<string, string | number | boolean> = {}, { revision, complete = false, signal, ...rest }: TopicOptions = {}): Promise<TopicInfo> {
    refuseUnknown(rest);
    // A negative duration would become 0, which turns a limit off.
    const negative = Object.keys(settings).find(name => Number(settings[name]) < 0);
    if (negative) throw new RangeError(`${negative} must not be negative`);
    return admin.ensureTopic(this.#http, topic, encodeSettings(revision === undefined ? settings : { ...settings, revision }), complete, signal);
  }

  /** Creates or changes the queue, unless it has a higher revision. Returns the revision in force. */
  ensureQueue(topic: string, queue: string, settings: Record<string, string | number | boolean>, options: QueueOptions & { revision: number }): Promise<number>;
  /** Creates the queue, or changes the given settings, such as `{ visibility: '2m', max_attempts: 10 }`. */
  ensureQueue(topic: string, queue: string, settings?: Record<string, string | number | boolean>, options?: QueueOptions): Promise<void>;
  async ensureQueue(
    topic: string,
    queue: string,
    settings: Record<string, string | number | boolean> = {},
    { start, deadLetter, match, revision, complete = false, signal, ...rest }: QueueOptions = {},
  ): Promise<unknown> {
    refuseUnknown(rest);
    const fields = { settings: encodeSettings(revision === undefined ? settings : { ...settings, revision }), dead_letter: deadLetter, match };
    const path = topicPath(topic, 'queues', queue); // checks the name before the queue is created
    let answer: Declared | undefined;
    try {
      const body = { ...fields, name: queue, from: encodePosition('start', start), if_missing: true };
      answer = JSON.parse((await this.#http.send({ method: 'POST', path: topicPath(topic, 'queues'), body, signal })).text) as Declared;
    } catch (error) {
      if (!saysExists(error)) throw error;
    }
    const whole = isComplete(fields.settings, complete);
    if (!answer || whole) answer = await sendChange(this.#http, path, fields, whole, signal);
    if (whole) warnOfKept(this.#http, `queue ${queue} of ${topic}`, answer);
    const { warning, settings: inForce } = answer;
    if (warning) this.#http.logger.warn(`millrace: queue ${queue} of ${topic}: ${warning}`);
    return revision === undefined ? undefined : Number(inForce.revision ?? 0);
  }

  /** Returns the queue's settings, counts, number of workers and diagnosis. `acked`, `dead` and `expired` are totals over its life. */
  async describeQueue(topic: string, queue: string, { signal, ...rest }: Abortable = {}): Promise<QueueInfo> {
    refuseUnknown(rest);
    return admin.describeQueue(this.#http, topic, queue, signal);
  }

  /** Starts no further job until `resumeQueue`. Running jobs can finish. */
  async pauseQueue(topic: string, queue: string, { wait, signal, ...rest }: PauseOptions = {}): Promise<void> {
    refuseUnknown(rest);
    await this.#http.send({ method: 'POST', path: topicPath(topic, 'queues', queue, 'pause'), signal });
    if (wait) await admin.awaitNoLease(this.#http, topic, queue, signal);
  }

  /** Ends a pause. */
  async resumeQueue(topic: string, queue: string, { signal, ...rest }: Abortable = {}): Promise<void> {
    refuseUnknown(rest);
    await this.#http.send({ method: 'POST', path: topicPath(topic, 'queues', queue, 'resume'), signal });
  }

  /** Returns the queue's dead letters to this queue only. */
  async redriveQueue(topic: string, queue: string, options: RedriveOptions = {}): Promise<Redriven> {
    return admin.redriveQueue(this.#http, topic, queue, options);
  }

  /**
   * Delivers the queue's messages from `to` again: `'start'`, an offset, `'-24h'` or a time. The queue's present filter
   * applies. In each partition, the replay begins when the running jobs have ended.
   */
  async rewindQueue(topic: string, queue: string, to: string | number | Date, options: RewindOptions = {}): Promise<Rewound> {
    const { partition, preview = false, signal, ...rest } = options;
    refuseUnknown(rest);
    const body = { to: encodePosition('to', to), partition, preview };
    const request: Request = { method: 'POST', path: topicPath(topic, 'queues', queue, 'rewind'), body, signal };
    const answer = await this.#http.send(request, { idempotent: preview });
    const { time, ...rewound } = JSON.parse(answer.text) as Omit<Rewound, 'time'> & { time?: string };
    return time === undefined ? rewound : { ...rewound, time: new Date(time) };
  }

  /**
   * Cancels a rewind that waits, and takes the finished jobs that wait for their replay out of the queue. Leased,
   * unfinished and new jobs stay.
   */
  async withdrawRewind(topic: string, queue: string, options: RewindOptions = {}): Promise<WithdrawnRewind> {
    const { partition, preview = false, signal, ...rest } = options;
    refuseUnknown(rest);
    const path = topicPath(topic, 'queues', queue, 'withdraw-rewind');
    const request: Request = { method: 'POST', path, body: { partition, preview }, signal };
    const answer = await this.#http.send(request, { idempotent: preview });
    return JSON.parse(answer.text) as WithdrawnRewind;
  }

  /**
   * Discards the waiting jobs that do not match the queue's filter, and returns their number. They get no dead
   * letters. Pause the queue before you narrow its filter, or they become dead letters first.
   * With `dryRun`, they are only counted.
   */
  async filterBacklog(topic: string, queue: string, { dryRun = false, signal, ...rest }: { dryRun?: boolean } & Abortable = {}): Promise<number> {
    refuseUnknown(rest);
    const path = topicPath(topic, 'queues', queue, 'filter-backlog');
    const answer = await this.#http.send({ method: 'POST', path, body: { dry_run: dryRun }, signal }, { idempotent: true });
    return (JSON.parse(answer.text) as { filtered: number }).filtered;
  }

  /** Creates or updates a recurring message, unless it has a higher revision. Returns the revision in force. */
  ensureSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions & { revision: number }): Promise<number>;
  /** Creates or updates a recurring message of an existing topic. Give either `cron` or `everyMs`. */
  ensureSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions): Promise<void>;
  async ensureSchedule(topic: string, name: string, value: unknown, options: ScheduleOptions): Promise<unknown> {
    const { cron, zone, everyMs, missed, key, headers, priority, revision, signal, ...rest } = options;
    refuseUnknown(rest);
    const body = { cron, zone, every: encodeDuration('everyMs', everyMs), missed, priority, revision, ...encodeContent(value, key, headers) };
    const answer = await this.request('PUT', topicPath(topic, 'cron', name), body, { signal });
    if (revision === undefined) return undefined;
    const { warning, schedule } = answer as { warning?: string; schedule: { revision: number } };
    if (warning) this.#http.logger.warn(`millrace: schedule ${name} of ${topic}: ${warning}`);
    return schedule.revision;
  }

  /** Returns the topic's recurring messages, in the order of their names. */
  async listSchedules(topic: string, { signal, ...rest }: Abortable = {}): Promise<ScheduleInfo[]> {
    refuseUnknown(rest);
    return admin.listSchedules(this.#http, topic, signal);
  }

  /** Publishes a recurring message once, now. The schedule may be paused, and it does not change. */
  async runSchedule(topic: string, name: string, { signal, ...rest }: Abortable = {}): Promise<Position> {
    refuseUnknown(rest);
    const answer = await this.request('POST', topicPath(topic, 'cron', name, 'run'), {}, { signal });
    const { partition, offset, topic_id: topicId } = answer as { partition: number; offset: number; topic_id: string };
    return { partition, offset, topicId };
  }

  /**
   * Deletes a recurring message, and returns false if there is none. With `revision`, lower revisions cannot create it
   * again, and false can also mean that a higher one keeps it.
   */
  async deleteSchedule(topic: string, name: string, { revision, signal, ...rest }: RevisionOptions = {}): Promise<boolean> {
    refuseUnknown(rest);
    return admin.deleteSchedule(this.#http, topic, name, revision, signal);
  }

  /** Returns the messages after `cursor`, or without one, from `start`. */
  async read(topic: string, { cursor, start, limit = PAGE_LIMIT, waitMs, signal, ...rest }: ReadOptions = {}): Promise<Page> {
    refuseUnknown(rest);
    const query = { cursor: cursor || undefined, from: encodePosition('start', start), limit, wait: encodeDuration('waitMs', waitMs) };
    const answer = await this.#http.send({ method: 'GET', path: topicPath(topic, 'messages'), query, waitMs: wholeMs('waitMs', waitMs ?? 0), signal });
    return {
      messages: decodePage(answer.text),
      cursor: answer.header('millrace-cursor'),
      more: answer.header('millrace-more') === 'true',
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
  async status(topic: string, queue: string, job: Position | string, { signal, follow, ...rest }: StatusOptions = {}): Promise<Status> {
    refuseUnknown(rest);
    return fetchStatus(this.#http, selectorOf(topic, queue, job), 0, signal, follow);
  }

  /** Ends a job, or its flow, in any state. Returns the status: cancelled, or the state in which it had already ended. */
  async cancel(topic: string, queue: string, job: Position | string, { signal, ...rest }: Abortable = {}): Promise<Status> {
    refuseUnknown(rest);
    return cancelJob(this.#http, selectorOf(topic, queue, job), signal);
  }

  /** Returns the status once the job or its flow has ended, successfully or not. */
  async wait(topic: string, queue: string, job: Position | string, { signal, onProgress, requireWorker, ...rest }: WaitOptions = {}): Promise<Status> {
    refuseUnknown(rest);
    const selector = selectorOf(topic, queue, job);
    if (requireWorker) await this.#persist(() => checkWorker(this.#http, selector, signal), signal);
    return this.#waiter.wait(selector, signal, { onProgress });
  }

  /**
   * Publishes a question as a job, and returns what the queue's handler returns for it. A failure throws CallError, and
   * leaves no dead letter. After `timeoutMs` it throws a TimeoutError, and the job no longer starts.
   *
   * It needs the rights to write to the topic and to describe the queue, which show no other caller's answers.
   */
  async ask<const R extends Returns = 'bytes'>(topic: string, queue: string, value: unknown, options: AskOptions<R> = {}): Promise<Answer<R>> {
    const { returns = 'bytes', timeoutMs = 30_000, key, priority, headers, maxAttempts, signal, ...rest } = options;
    refuseUnknown(rest);
    checkReturns(returns);
    topicPath(topic, queue); // checks the names
    if (!(timeoutMs > 0 && timeoutMs <= MAX_TIMER_MS)) throw new RangeError('timeoutMs must be positive, and at most 24 days');
    const id = newCallId();
    const over = new AbortController();
    const timer = setTimeout(() => over.abort(new DOMException(`no answer from queue ${queue} of ${topic} within ${timeoutMs}ms`, 'TimeoutError')), timeoutMs);
    const limit = signal ? AbortSignal.any([signal, over.signal]) : over.signal;
    let partition: number | undefined;
    try {
      const question = { key, priority, maxAttempts, id, ttlMs: timeoutMs, headers: { ...headers, [CALL_HEADER]: queue } };
      const stored = await this.publish(topic, value, { ...question, signal: limit });
      partition = stored.partition;
      const status = await this.#waiter.wait({ topic, queue, partition, id, topic_id: stored.topicId }, limit, { isCall: true });
      return answerOf(status, returns) as Answer<R>;
    } catch (error) {
      // If the job cannot be cancelled, it still expires at its timeout.
      if (signal?.aborted) cancelJob(this.#http, { topic, queue, partition, id }, AbortSignal.timeout(WITHDRAW_TIMEOUT_MS)).catch(() => undefined);
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  /** Runs jobs until `signal` aborts, or without it until SIGTERM or SIGINT, and then drains. */
  async work(topic: string, queue: string, handler: (job: ActiveJob) => unknown, { signal, ...options }: WorkOptions = {}): Promise<void> {
    checkHandler(handler);
    await new Worker(this.#http, topicPath(topic, 'queues', queue), queue, handler, options).run(signal);
  }

  /** Is like `work`, but calls the handler with up to `size` jobs, collected for up to `waitMs`. */
  async workMany(topic: string, queue: string, handler: SetHandler, { signal, size, waitMs, ...options }: WorkManyOptions = {}): Promise<void> {
    checkHandler(handler);
    const collector = new Collector(handler, this.#http.logger, { size, waitMs, concurrency: options.concurrency });
    await new Worker(this.#http, topicPath(topic, 'queues', queue), queue, collector, options).run(signal);
  }

  /** Calls any JSON route, such as /v1/topics. Only GET and PUT are repeated after a lost answer. */
  async request(method: Method, path: string, body?: object, { signal, ...rest }: Abortable = {}): Promise<unknown> {
    refuseUnknown(rest);
    if (!path.startsWith('/')) throw new TypeError('the path must start with /');
    const { pathname, search } = new URL(`http://host${path}`); // escapes spaces and other characters
    const { text } = await this.#http.send({ method, path: pathname + search, body, signal }, { idempotent: method === 'GET' || method === 'PUT' });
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
