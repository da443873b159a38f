// Calls: jobs whose publishers wait for their results.
import { randomBytes } from 'node:crypto';

import { CallError } from './errors.js';
import { type Content, type Status, utf8 } from './message.js';

/** Names the queue, which then attempts the job once and writes no dead letter. */
export const CALL_HEADER = 'x-call';
/** The third group of a call's ID. Whoever knows such an ID may read the job's outcome. */
const CALL_MARK = '-8ca1-';

/** How to read an answer. A function gets the parsed JSON, and checks or converts it, as `parse` of a schema does. */
export type Returns = 'bytes' | 'text' | 'json' | ((json: unknown) => unknown);

export type Answer<R extends Returns> = R extends 'bytes' ? Uint8Array : R extends 'text' ? string : R extends (json: unknown) => infer T ? T : unknown;

export interface AskOptions<R extends Returns = 'bytes'> extends Content {
  /** Default: 'bytes'. */
  returns?: R;
  /** How long to wait for the answer. The job does not start later. Default: 30 s. */
  timeoutMs?: number;
  /** Default: 1. */
  maxAttempts?: number;
  /** Also cancels the job, if the user has the right to. */
  signal?: AbortSignal;
}

/** Returns a UUID of version 8. It has the time, so the broker finds it after id_window. */
export function newCallId(): string {
  const random = randomBytes(8);
  random[0] = 0x80 | (random.readUint8(0) >> 2); // the variant
  return Date.now().toString(16).padStart(12, '0') + CALL_MARK + random.toString('hex');
}

export function checkReturns(returns: Returns): void {
  if (typeof returns !== 'function' && !['bytes', 'text', 'json'].includes(returns)) {
    throw new TypeError("returns must be 'bytes', 'text', 'json' or a function");
  }
}

/** Takes the status of a call that has ended. */
export function answerOf({ state, filtered, error, result = '', binaryResult, resultError }: Status, returns: Returns): unknown {
  if (filtered) throw new CallError(state, 'it does not match the filter of the queue');
  // The queue's prefix says why a job is dead, which for a call is always its failure.
  if (state !== 'acked') throw new CallError(state, (error ?? state).replace(/^(max-attempts|rejected): /, ''));
  if (resultError) throw new CallError(state, resultError);
  if (returns === 'bytes') return binaryResult ?? Buffer.from(result);
  const text = binaryResult ? utf8.decode(binaryResult) : result;
  if (returns === 'text') return text;
  const json: unknown = text ? JSON.parse(text) : undefined; // a handler that returns nothing stores nothing
  return returns === 'json' ? json : returns(json);
}
