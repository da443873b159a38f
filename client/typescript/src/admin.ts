// Requests that manage topics, queues and schedules, and their results.
import { isDate } from 'node:util/types';

import { type Declared, isComplete, sendChange, warnOfKept } from './declarations.js';
import { MillraceError, saysExists } from './errors.js';
import { type Request, topicPath, type Transport } from './http.js';
import { refuseUnknown } from './options.js';
import { backoff, encodePosition, parseDuration, sleep } from './time.js';

export interface TopicInfo {
  name: string;
  partitions: number;
  /** The one in force, or 0. */
  revision: number;
  /** As the command line shows them. */
  settings: Record<string, string>;
}

/** A queue's definition, the numbers of its jobs in each state, and its workers. */
export interface QueueInfo {
  topic: string;
  name: string;
  created: Date;
  paused: boolean;
  match?: string;
  /** '-' if dead jobs are discarded. */
  deadLetter: string;
  /** As the command line shows them. */
  settings: Record<string, string>;
  ready: number;
  leased: number;
  retrying: number;
  acked: number;
  /** All jobs that have ever died. A preview of `redriveQueue` counts those that were not redriven or dropped since. */
  dead: number;
  expired: number;
  /** Messages that the filter kept out. */
  filtered: number;
  /** Absent while it is 0, like the next three. */
  cancelled?: number;
  purged?: number;
  /** By a newer job of their key. */
  replaced?: number;
  /** Other messages that did not become jobs, such as aborted ones and those for another queue. */
  skipped?: number;
  workers: number;
  /** One sentence for people. */
  diagnosis: string;
}

/** Chooses among a queue's dead letters. */
export interface RedriveOptions {
  /** A regular expression (RE2) that matches part of "reason: error". */
  reason?: string;
  /** Text in the error, key, value or a header's value, in any case. */
  contains?: string;
  /** Only letters that died at this time or later. */
  since?: Date;
  /** Only letters that died at this time or earlier. */
  until?: Date;
  limit?: number;
  /** Count without changing anything. */
  preview?: boolean;
  signal?: AbortSignal;
}

export interface Redriven {
  selected: number;
  /** The selected letters that are in the queue again; 0 in a preview. */
  moved: number;
  /** Cancelled jobs, which a redrive skips. */
  cancelled: number;
  /** Why other letters stay, or would stay. */
  error?: string;
}

/** A recurring message. It has either `cron` or `everyMs`. */
export interface ScheduleInfo {
  topic: string;
  name: string;
  cron?: string;
  everyMs?: number;
  zone: string;
  missed: 'latest' | 'all' | 'skip';
  revision: number;
  paused: boolean;
  next?: Date;
  last?: Date;
  /** Why it does not publish. */
  problem?: string;
}

interface TopicJSON extends Declared {
  name: string;
  partitions: unknown[];
  settings: Record<string, string>;
  removal?: { warnings: string[] };
}

const RARE_COUNTS = ['cancelled', 'purged', 'replaced', 'skipped'] as const;
type RareCount = (typeof RARE_COUNTS)[number];

interface QueueJSON extends Pick<QueueInfo, 'paused' | 'match' | 'settings'> {
  created: string;
  dead_letter: string;
  counts: Pick<QueueInfo, 'ready' | 'leased' | 'retrying' | 'acked' | 'dead' | 'expired' | RareCount>
    & { filtered?: number };
}

interface ScheduleJSON extends Pick<ScheduleInfo, 'topic' | 'name' | 'zone' | 'missed' | 'paused' | 'problem'> {
  cron: string;
  revision?: number;
  next_times: string[];
  last?: string;
}

/** The broker answers when it has moved all letters. */
const REDRIVE_WAIT_MS = 3_600_000;
const LONGEST_POLL_PAUSE_MS = 1000;

async function ask<T>(http: Transport, request: Request, idempotent = true): Promise<T> {
  return JSON.parse((await http.send(request, { idempotent })).text) as T;
}

export async function ensureTopic(http: Transport, topic: string, settings: { revision?: unknown }, complete: boolean, signal?: AbortSignal): Promise<TopicInfo> {
  const path = topicPath(topic);
  let answer: TopicJSON | undefined;
  try {
    answer = await ask<TopicJSON>(http, { method: 'POST', path: '/v1/topics', body: { name: topic, settings, if_missing: true }, signal });
  } catch (error) {
    if (!saysExists(error)) throw error;
  }
  const whole = isComplete(settings, complete);
  if (!answer || whole) answer = (await sendChange(http, path, { settings }, whole, signal)) as TopicJSON;
  if (whole) warnOfKept(http, `topic ${topic}`, answer);
  const revision = Number(answer.settings.revision ?? 0);
  const warnings = [answer.warning, ...(answer.removal?.warnings ?? [])];
  if (Number(settings.revision ?? revision) < revision) warnings.push(`nothing was changed, because the newer revision ${revision} is in force`);
  for (const warning of warnings) {
    if (warning) http.logger.warn(`millrace: topic ${topic}: ${warning}`);
  }
  return { name: answer.name, partitions: answer.partitions.length, revision, settings: answer.settings };
}

export async function describeQueue(http: Transport, topic: string, name: string, signal?: AbortSignal): Promise<QueueInfo> {
  const path = topicPath(topic, 'queues', name);
  const queue = await ask<QueueJSON>(http, { method: 'GET', path, signal });
  const activity = await ask<{ worker_count: number; diagnosis: string }>(http, { method: 'GET', path: `${path}/activity`, signal });
  const { ready, leased, retrying, acked, dead, expired, filtered = 0 } = queue.counts;
  const info: QueueInfo = {
    topic,
    name,
    created: new Date(queue.created),
    paused: queue.paused,
    match: queue.match,
    deadLetter: queue.dead_letter,
    settings: queue.settings,
    ready, leased, retrying, acked, dead, expired, filtered,
    workers: activity.worker_count,
    diagnosis: activity.diagnosis,
  };
  for (const outcome of RARE_COUNTS) {
    const count = queue.counts[outcome];
    if (count) info[outcome] = count;
  }
  return info;
}

export async function awaitNoLease(http: Transport, topic: string, queue: string, signal?: AbortSignal): Promise<void> {
  for (let polls = 0; ; polls++) {
    const { paused, counts } = await ask<QueueJSON>(http, { method: 'GET', path: topicPath(topic, 'queues', queue), signal });
    if (!paused) throw new MillraceError('RESUMED', `the queue ${queue} of ${topic} was resumed during the wait`, 409);
    if (counts.leased === 0) return;
    await sleep(Math.min(backoff(polls), LONGEST_POLL_PAUSE_MS), signal);
  }
}

function encodeTime(name: string, time?: Date): string | undefined {
  if (time !== undefined && !isDate(time)) throw new TypeError(`${name} must be a Date`);
  return encodePosition(name, time);
}

export async function redriveQueue(http: Transport, topic: string, queue: string, options: RedriveOptions): Promise<Redriven> {
  const { reason, contains, since, until, limit, preview = false, signal, ...rest } = options;
  refuseUnknown(rest);
  if (limit !== undefined && !(Number.isInteger(limit) && limit >= 1)) throw new RangeError('limit must be a positive integer'); // the broker takes 0 for no limit
  const body = { reason, contains, since: encodeTime('since', since), until: encodeTime('until', until), limit, preview };
  const request: Request = { method: 'POST', path: topicPath(topic, 'queues', queue, 'redrive'), body, waitMs: REDRIVE_WAIT_MS, signal };
  const { selected, moved, cancelled = 0, error } = await ask<Omit<Redriven, 'cancelled'> & { cancelled?: number }>(http, request, preview);
  if (error && !preview) http.logger.warn(`millrace: queue ${queue} of ${topic}: some dead letters were not redriven: ${error}`);
  return { selected, moved, cancelled, error };
}

export async function listSchedules(http: Transport, topic: string, signal?: AbortSignal): Promise<ScheduleInfo[]> {
  const schedules: ScheduleInfo[] = [];
  let after: string | undefined;
  do {
    const page = await ask<{ schedules: ScheduleJSON[]; next?: string }>(http, { method: 'GET', path: topicPath(topic, 'cron'), query: { after }, signal });
    schedules.push(...page.schedules.map(decodeSchedule));
    after = page.next;
  } while (after);
  return schedules;
}

function decodeSchedule(s: ScheduleJSON): ScheduleInfo {
  const { topic, name, cron, zone, missed, revision = 0, paused, problem } = s;
  const [next, last] = [s.next_times[0], s.last].map(time => (time ? new Date(time) : undefined));
  const times = cron.startsWith('@every ') ? { everyMs: parseDuration(cron) } : { cron };
  return { topic, name, ...times, zone, missed, revision, paused, next, last, problem };
}

export async function deleteSchedule(http: Transport, topic: string, name: string, revision?: number, signal?: AbortSignal): Promise<boolean> {
  const request: Request = { method: 'DELETE', path: topicPath(topic, 'cron', name), query: { revision }, signal };
  // With a revision, the broker also accepts a name without a schedule, and does not tell the two apart.
  const existed = revision === undefined || (await mayExist(http, request.path, signal));
  try {
    const answer = await http.send(request, { idempotent: revision !== undefined });
    const inForce = Number(answer.header('millrace-revision'));
    if (revision === undefined || inForce <= revision) return existed;
    http.logger.warn(`millrace: schedule ${name} of ${topic}: not deleted, because the newer revision ${inForce} is in force`);
    return false;
  } catch (error) {
    if (error instanceof MillraceError && error.code === 'UNKNOWN_CRON') return false;
    throw error;
  }
}

async function mayExist(http: Transport, schedulePath: string, signal?: AbortSignal): Promise<boolean> {
  try {
    await http.send({ method: 'GET', path: schedulePath, signal });
    return true;
  } catch (error) {
    if (!(error instanceof MillraceError) || !['UNKNOWN_CRON', 'DENIED'].includes(error.code)) throw error;
    return error.code === 'DENIED'; // deleting does not need the right describe
  }
}
