// Publishing in a transaction of PostgreSQL: the rows of an outbox table, which a relay publishes.
import { randomUUID } from 'node:crypto';

import { isTooLarge } from './errors.js';
import { around, copyMessage, type Hook } from './hook.js';
import {
  encodeMessage, headersWithTimeout, MAX_MESSAGE_BYTES, type MessageOptions, type NewMessage, PRIORITIES, toBytes, TOMBSTONE,
} from './message.js';
import { refuseUnknown } from './options.js';
import { wholeMs } from './time.js';

export interface OutboxOptions {
  /** It may include a schema. Default: 'millrace_outbox'. */
  table?: string;
  /** Its `publish` surrounds each call of `insert`. */
  hook?: Hook;
}

/** SQL and its arguments, as `query` of node-postgres takes them. */
export interface Statement {
  text: string;
  values: string[];
}

const TABLE_NAME = /^([a-z_][a-z0-9_]{0,54}\.)?[a-z_][a-z0-9_]{0,54}$/;
const TOPIC_NAME = /^(?!\.\.?$)[A-Za-z0-9._-]{1,200}(\.dlq)?$/;

// The limits of the protocol. In a direct publish, the broker checks them.
const MAX_ID_BYTES = 255;
const MAX_KEY_BYTES = 65_534;
const MAX_HEADER_NAME_BYTES = 255;
const MAX_HEADERS_BYTES = 65_535;
const HEADER_OVERHEAD_BYTES = 3; // for the lengths of a name and a value
const MAX_DELAY_DAYS = 3650;
const DAY_MS = 86_400_000;

export function quoteTable(table = 'millrace_outbox'): string {
  if (!TABLE_NAME.test(table)) {
    throw new TypeError(`'${table}' is not TABLE or SCHEMA.TABLE, each of up to 55 lower-case letters, digits and _`);
  }
  return table.split('.').map(part => `"${part}"`).join('.');
}

/** The ID makes it safe for the relay to publish the row again. */
function idOf({ id }: MessageOptions): string {
  const given = id ?? '';
  return given === '' ? randomUUID() : given;
}

function checkSize(what: string, size: number, limit: number): number {
  if (size > limit) throw new RangeError(`${what} must have at most ${limit} bytes`);
  return size;
}

/** Refuses a message that is too large for any topic. */
function checkSizes(value: unknown, options: MessageOptions, id: string): void {
  const headers = Object.entries({ ...headersWithTimeout(options), 'x-message-id': id });
  if (options.maxAttempts) headers.push(['x-max-attempts', String(options.maxAttempts)]);
  let size = 0;
  for (const [name, content] of headers) {
    size += checkSize('the name of a header', Buffer.byteLength(name), MAX_HEADER_NAME_BYTES);
    size += HEADER_OVERHEAD_BYTES + toBytes(content).length;
  }
  checkSize('the headers, with the ID,', size, MAX_HEADERS_BYTES);
  if (options.key != null) size += checkSize('key', toBytes(options.key).length, MAX_KEY_BYTES);
  if (value !== TOMBSTONE) checkSize('the message', size + toBytes(value).length, MAX_MESSAGE_BYTES);
}

/** Returns a line of a batch. It throws what it can now, because the relay finds a bad row only after the commit. */
function encodeRow({ value, delayMs, ...options }: NewMessage): string {
  const id = idOf(options); // a hook may have removed it
  if (typeof id !== 'string' || Buffer.byteLength(id) > MAX_ID_BYTES) throw new TypeError(`id must be a string of at most ${MAX_ID_BYTES} bytes`);
  if (options.priority && !PRIORITIES.includes(options.priority)) throw new TypeError(`priority must be one of ${PRIORITIES.join(', ')}`);
  let line: string;
  try {
    line = encodeMessage(value, { ...options, id }, []);
    checkSizes(value, options, id);
  } catch (error) {
    throw isTooLarge(error) ? new RangeError(error.detail) : error; // as for the other limits
  }
  const delay = wholeMs('delayMs', delayMs ?? 0);
  if (delay === 0) return line;
  if (delay > MAX_DELAY_DAYS * DAY_MS) throw new RangeError(`delayMs must be at most ${MAX_DELAY_DAYS} days`);
  const due = new Date(Date.now() + delay); // so that the wait in the table is part of the delay
  return `${line.slice(0, -1)},"at":"${due.toISOString()}"}`;
}

/**
 * Writes messages for an outbox table, and `millrace-gateway outbox relay` publishes them after the commit. It never
 * calls the broker or the database: `await db.query(await outbox.insert(topic, value))`.
 */
export class Outbox {
  readonly #sql: string;
  readonly #hook?: Hook;

  constructor({ table, hook, ...rest }: OutboxOptions = {}) {
    refuseUnknown(rest);
    this.#sql = `INSERT INTO ${quoteTable(table)} (topic, message) VALUES ($1, $2)`;
    this.#hook = hook;
  }

  /** Takes the arguments of `Client.publish`. The delay counts from now, and a missing ID is generated. */
  async insert(topic: string, value: unknown, options: MessageOptions = {}): Promise<Statement> {
    if (typeof topic !== 'string' || !TOPIC_NAME.test(topic)) {
      throw new TypeError(`'${topic}' is not the name of a topic, which has up to 200 letters, digits and . _ -`);
    }
    const message = copyMessage({ ...options, id: idOf(options), value });
    const hook = this.#hook;
    const line = hook?.publish ? await around(next => hook.publish?.(topic, [message], next), () => encodeRow(message)) : encodeRow(message);
    return { text: this.#sql, values: [topic, line] };
  }
}
