// Messages, and their JSON form in the HTTP API.
import { constants } from 'node:buffer';
import { isAnyArrayBuffer } from 'node:util/types';

import { MillraceError } from './errors.js';
import { refuseUnknown } from './options.js';
import type { Position } from './position.js';
import { encodeDuration, limitMs, MAX_TIMER_MS } from './time.js';

export type { Position, Published } from './position.js';

export type Priority = 'critical' | 'high' | 'normal' | 'low' | 'background';

export const PRIORITIES: readonly Priority[] = ['critical', 'high', 'normal', 'low', 'background'];

/** What a message has besides its value. */
export interface Content {
  key?: string | Uint8Array;
  headers?: Record<string, string | Uint8Array>;
  priority?: Priority;
}

export interface MessageOptions extends Content {
  /** Makes a repeat within the topic's id_window a duplicate. */
  id?: string;
  delayMs?: number;
  ttlMs?: number;
  /** Overrides the worker's `timeoutMs` for this job. */
  jobTimeoutMs?: number;
  /** This job's own limit on attempts. It raises only a queue's default limit. */
  maxAttempts?: number;
}

export interface NewMessage extends MessageOptions {
  value: unknown;
}

/** A stored message. Its key and header values are strings, unless they are not UTF-8. */
export interface Message {
  topic: string;
  partition: number;
  offset: number;
  timestamp: Date;
  priority: Priority;
  key?: string | Uint8Array;
  /** A repeated header has its last value, except that the one which the filter of a job's queue reads has its first. */
  headers: Record<string, string | Uint8Array>;
  value: Uint8Array;
  tombstone: boolean;
  text: () => string;
  json: () => unknown;
}

/** One delivery. */
export interface Job extends Message {
  attempt: number;
  /** The queue that delivered it. A worker always sets it. */
  queue?: string;
  /** Aborts when the job times out, the lease is lost or the drain timeout expires. */
  signal: AbortSignal;
}

/** A job as a worker gives it to its handler. */
export interface ActiveJob extends Job {
  /** In the callback of a batch: the final status of each part, in order. Otherwise empty. */
  parts: readonly Status[];
  /** Shows up to 256 bytes in the job's status. The worker sends the latest text at most once a second. */
  progress: (text: string) => void;
}

/** Messages of a stream, and the cursor that continues after them. */
export interface Page {
  messages: Message[];
  cursor: string;
  more: boolean;
}

/** A job's state in one queue. */
export interface Status extends Position {
  state: 'delayed' | 'ready' | 'leased' | 'retrying' | 'waiting' | 'acked' | 'dead' | 'expired' | 'cancelled' | 'settled';
  ended: boolean;
  attempts: number;
  error?: string;
  /** The text or JSON of what its handler returned. */
  result?: string;
  /** In place of `result`, if the handler has returned bytes that are not UTF-8. */
  binaryResult?: Uint8Array;
  /** Why the result was not stored, for example because it was too large. */
  resultError?: string;
  /** Of a dead job, from `status`: the address of the job that a redrive made of it, such as emails/0@17. */
  redrivenTo?: string;
  /** The offset of the job that replaced this expired one, in a queue with `latest`. */
  supersededBy?: number;
  /** A chain can lead to another topic and queue. */
  topic?: string;
  queue?: string;
  progress?: string;
  /** Its handler returned Then or Batch. */
  continued?: boolean;
  /** A step of a flow has led from the given job to this one. */
  chained?: boolean;
  /** It is settled because it did not match the queue's filter, and has not run. */
  filtered?: boolean;
  /** Of the batch that its handler returned. */
  parts?: { total: number; ended: number };
  /** Of one of `job.parts`: its header x-job-type. */
  type?: string;
  nextAttempt?: Date;
  endedAt?: Date;
}

export interface StatusJSON extends Omit<Status, 'nextAttempt' | 'endedAt' | 'topicId' | 'binaryResult' | 'resultError' | 'redrivenTo' | 'supersededBy'> {
  superseded_by?: number;
  redriven_to?: string;
  result_base64?: string;
  result_error?: string;
  topic_id: string;
  next_attempt?: string;
  ended_at?: string;
}

type Bytes<Name extends string> = Partial<Record<Name | `${Name}_base64`, string | null>>;

export interface MessageJSON extends Bytes<'key' | 'value'> {
  topic: string;
  partition: number;
  offset: number;
  timestamp: string;
  lane?: Priority;
  headers: Bytes<'name' | 'value'>[];
  filter_header?: string;
}

/** The value that deletes a key from a compacted topic. */
export const TOMBSTONE: unique symbol = Symbol.for('millrace.tombstone');

/** The header that overrides a worker's timeout for one job. */
export const TIMEOUT_HEADER = 'x-timeout-ms';

/** The highest max_message_bytes. */
export const MAX_MESSAGE_BYTES = 50 << 20;

function tooLarge(bytes: number): MillraceError {
  const detail = `the message has at least ${bytes} bytes, and no topic accepts more than ${MAX_MESSAGE_BYTES}`;
  return new MillraceError('TOO_LARGE', detail, 413);
}

/** Refuses what no topic accepts, before encoding multiplies it. */
export function checkLength(bytes: number): void {
  if (bytes > MAX_MESSAGE_BYTES) throw tooLarge(bytes);
}

function checkText(text: string): void {
  checkLength(text.length);
  const mayBeTooLarge = 3 * text.length > MAX_MESSAGE_BYTES; // a code unit takes up to three bytes
  if (mayBeTooLarge) checkLength(Buffer.byteLength(text));
}

function stringify(value: unknown): string | undefined {
  try {
    return JSON.stringify(value);
  } catch (error) {
    const exceedsAnyString = error instanceof RangeError && error.message === 'Invalid string length';
    throw exceedsAnyString ? tooLarge(constants.MAX_STRING_LENGTH) : error;
  }
}

function toJSON(value: unknown): string {
  const text = stringify(value);
  if (text === undefined) throw new TypeError(`a value of type ${typeof value} has no JSON form`);
  checkText(text);
  return text;
}

/** Returns bytes as they are, a string as UTF-8, and any other value as JSON. */
export function toBytes(value: unknown): Buffer {
  if (typeof value === 'string') {
    checkText(value);
    return Buffer.from(value);
  }
  if (!isAnyArrayBuffer(value) && !ArrayBuffer.isView(value)) return Buffer.from(toJSON(value));
  checkLength(value.byteLength);
  return isAnyArrayBuffer(value) ? Buffer.from(value) : Buffer.from(value.buffer, value.byteOffset, value.byteLength);
}

function encode(value: unknown): string {
  return toBytes(value).toString('base64');
}

function encodeHeaders(headers: Content['headers']): object[] {
  return Object.entries(headers ?? {}).map(([name, value]) => ({ name, value_base64: encode(value) }));
}

export function encodeContent(value: unknown, key: Content['key'], headers: Content['headers']): object {
  return { value_base64: encode(value), key_base64: key == null ? undefined : encode(key), headers: encodeHeaders(headers) };
}

/** Anything but printable ASCII that needs no escape in JSON. */
const SPECIAL = /[^ !#-[\]-~]/;

/** Plain text is sent as it is, which costs both sides less than base64. */
function bytesField(name: 'key' | 'value', value: unknown): string {
  const isPlain = typeof value === 'string' && value.length <= MAX_MESSAGE_BYTES && !SPECIAL.test(value);
  return isPlain ? `"${name}":"${value}"` : `"${name}_base64":"${encode(value)}"`;
}

function valueField(value: unknown): string {
  if (value === TOMBSTONE) return '"value":null';
  if (typeof value !== 'object' || ArrayBuffer.isView(value) || isAnyArrayBuffer(value)) return bytesField('value', value);
  // The broker stores an object or array as it is written, but would decode a string, and take null for a tombstone.
  const json = toJSON(value);
  const verbatim = json.startsWith('{') || json.startsWith('[');
  return verbatim ? `"value":${json}` : `"value_base64":"${encode(json)}"`;
}

/** Returns the fields of a batch's line, without braces. */
function encodeFields(value: unknown, key: Content['key'], headers: Content['headers'], id?: string): string {
  // Kafka's clients delete a key that way.
  if (value === null && key != null) throw new TypeError("to delete a key, publish TOMBSTONE instead of null; for JSON, publish 'null'");
  let fields = valueField(value);
  if (key != null) fields += `,${bytesField('key', key)}`;
  if (headers) fields += `,"headers":${toJSON(encodeHeaders(headers))}`;
  if (id !== undefined) fields += `,"id":${toJSON(id)}`;
  return fields;
}

const OPTIONS = new Set(['key', 'headers', 'priority', 'id', 'delayMs', 'ttlMs', 'jobTimeoutMs', 'maxAttempts']);
const MAX_ATTEMPTS = 65_535;

export function headersWithTimeout({ headers, jobTimeoutMs }: MessageOptions): Content['headers'] {
  const timeoutMs = Math.min(limitMs('jobTimeoutMs', jobTimeoutMs), MAX_TIMER_MS);
  return timeoutMs ? { ...headers, [TIMEOUT_HEADER]: String(timeoutMs) } : headers;
}

/** Returns a batch's line. `others` are the properties that the options may have besides their own. */
export function encodeMessage(value: unknown, options: MessageOptions, others: readonly string[]): string {
  for (const name of Object.keys(options)) {
    if (!OPTIONS.has(name) && !others.includes(name)) refuseUnknown({ [name]: true });
  }
  const { key, priority, id, delayMs, maxAttempts } = options;
  if (maxAttempts !== undefined && !(Number.isInteger(maxAttempts) && maxAttempts >= 1 && maxAttempts <= MAX_ATTEMPTS)) {
    throw new RangeError(`maxAttempts must be an integer from 1 to ${MAX_ATTEMPTS}`);
  }
  const ttlMs = limitMs('ttlMs', options.ttlMs);
  const fields = encodeFields(value, key, headersWithTimeout(options), id);
  if (!priority && !ttlMs && !maxAttempts && delayMs === undefined) return `{${fields}}`;
  const delivery = {
    ...(priority && { priority }),
    delay: encodeDuration('delayMs', delayMs),
    ttl: encodeDuration('ttlMs', ttlMs || undefined),
    max_attempts: maxAttempts,
  };
  return `{${fields},${JSON.stringify(delivery).slice(1)}`;
}

function decode(text?: string | null, base64?: string | null): string | Buffer | undefined {
  return base64 == null ? (text ?? undefined) : Buffer.from(base64, 'base64');
}

export const utf8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

function decodeHeaders(m: MessageJSON): Message['headers'] {
  const entries = m.headers.map(h => [String(decode(h.name, h.name_base64)), decode(h.value, h.value_base64) ?? ''] as const);
  const filtered = entries.find(([name]) => name === m.filter_header);
  if (filtered) entries.push(filtered); // the last entry of a name counts
  return Object.fromEntries(entries);
}

export function decodeMessage(m: MessageJSON): Message {
  const stored = decode(m.value, m.value_base64);
  const value = Buffer.from(stored ?? '');
  return {
    topic: m.topic,
    partition: m.partition,
    offset: m.offset,
    timestamp: new Date(m.timestamp),
    priority: m.lane ?? 'normal',
    key: decode(m.key, m.key_base64),
    headers: m.headers.length > 0 ? decodeHeaders(m) : {},
    value,
    tombstone: stored === undefined,
    text: () => utf8.decode(value),
    json: () => JSON.parse(utf8.decode(value)) as unknown,
  };
}

/** Parses all lines at once, which is cheaper than a parse for each. */
export function decodePage(lines: string): Message[] {
  return (JSON.parse(`[${lines.trimEnd().replaceAll('\n', ',')}]`) as MessageJSON[]).map(decodeMessage);
}

export function decodeStatus(s: StatusJSON): Status {
  const { topic, queue, partition, offset, ticket, state, ended, attempts, error, result } = s;
  const [nextAttempt, endedAt] = [s.next_attempt, s.ended_at].map(time => (time ? new Date(time) : undefined));
  const status: Status = { topic, queue, partition, offset, ticket, topicId: s.topic_id, state, ended, attempts, error, result, nextAttempt, endedAt };
  if (s.result_base64) status.binaryResult = Buffer.from(s.result_base64, 'base64');
  if (s.result_error) status.resultError = s.result_error;
  if (s.redriven_to) status.redrivenTo = s.redriven_to;
  if (s.superseded_by) status.supersededBy = s.superseded_by;
  if (s.progress) status.progress = s.progress;
  if (s.continued) status.continued = true;
  if (s.chained) status.chained = true;
  if (s.filtered) status.filtered = true;
  if (s.type) status.type = s.type;
  if (s.parts) status.parts = s.parts;
  return status;
}
