import type { Published } from './position.js';
import { wholeMs } from './time.js';

/** A request failed. `code` is the broker's, or UNAVAILABLE; `status` is 0 without a response. */
export class MillraceError extends Error {
  override name = 'MillraceError';

  constructor(readonly code: string, readonly detail: string, readonly status = 0, options?: { cause?: unknown }) {
    super(`${code}: ${detail}`, options);
  }

  /** Whether the same request may succeed later, or on another node. */
  get retriable(): boolean {
    return [0, 408, 429].includes(this.status) || (this.status >= 500 && this.status !== 501);
  }
}

export function isTooLarge(error: unknown): error is MillraceError {
  return error instanceof MillraceError && error.code === 'TOO_LARGE';
}

/** The request may or may not have taken effect. */
export class UnknownOutcomeError extends MillraceError {
  override name = 'UnknownOutcomeError';

  constructor(detail: string, options?: { cause?: unknown }) {
    super('UNKNOWN_OUTCOME', detail.replace(/^UNKNOWN_OUTCOME: /, ''), 0, options);
  }
}

/** Some messages of `publishMany` failed. `results` has the outcome of each message, in order. */
export class BatchError extends MillraceError {
  override name = 'BatchError';

  constructor(readonly results: (Published | MillraceError)[]) {
    const errors = results.filter(result => result instanceof MillraceError);
    const cause = errors[0];
    super('BATCH_FAILED', `${errors.length} of ${results.length} messages failed, the first with ${String(cause?.message)}`, 207, { cause });
  }
}

/** The queue of a job that `wait` was given with `requireWorker` has no worker. The job stays in the queue. */
export class NoWorkerError extends MillraceError {
  override name = 'NoWorkerError';

  constructor(detail: string) {
    super('NO_WORKER', detail, 409);
  }
}

/**
 * A call of `ask` has ended without an answer. `detail` has the reason, such as the handler's error. `state` is 'dead' if
 * the handler has failed or its worker was lost, and 'acked' if only the answer could not be stored. Otherwise the call
 * was cancelled, replaced or filtered, or has expired.
 */
export class CallError extends MillraceError {
  override name = 'CallError';

  constructor(readonly state: string, reason: string) {
    super('CALL_FAILED', reason, 424);
  }
}

/** The broker's refusal of a request, or of one item in it. */
export interface Problem {
  status: number;
  code: string;
  detail: string;
  hint?: string;
  setting?: string;
}

/** The broker works, and accepts the request when it has room. */
export const LIMIT_CODES = ['THROTTLED', 'QUOTA', 'NO_SPACE'];

const settings = new WeakMap<MillraceError, string>();

export function errorOf({ status, code, detail, hint, setting }: Problem): MillraceError {
  let text = hint ? `${detail}; ${hint}` : detail;
  if (LIMIT_CODES.includes(code) && setting && !text.includes(setting)) text += ` (${setting})`;
  const error = new MillraceError(code, text, status);
  if (setting) settings.set(error, setting);
  return status === 500 || status === 504 ? new UnknownOutcomeError(error.message) : error;
}

/** Reports whether `require_match` has refused a message. */
export function isUnwanted(error: MillraceError): boolean {
  return settings.get(error) === 'require_match';
}

export function isBacklogFull(error: MillraceError): boolean {
  return settings.get(error) === 'max_backlog';
}

/** Returns the code and the setting. The detail can name a topic, group or user that others may not see. */
export function withoutDetail(error: MillraceError): string {
  const setting = settings.get(error);
  return setting ? `${error.code} (${setting})` : error.code;
}

/** Returns the error that ends a call. A refusal says nothing about an earlier try that may still take effect. */
export function stillUnknown(earlier: UnknownOutcomeError | undefined, last: MillraceError): MillraceError {
  return earlier && earlier !== last ? new UnknownOutcomeError(`${earlier.detail}; then ${last.message}`, { cause: last }) : last;
}

/** For a request that may have been sent: an unexpected exception leaves its outcome unknown. */
export function requestError(error: unknown): MillraceError {
  return error instanceof MillraceError ? error : new UnknownOutcomeError(String(error), { cause: error });
}

export function saysExists(error: unknown): boolean {
  return error instanceof MillraceError && (error.code === 'EXISTS' || saysExists(error.cause));
}

export function retriable(error: unknown): boolean {
  return error instanceof MillraceError && error.retriable;
}

/** Dead-letters the job without further attempts. The message is the reason. */
export class Dead extends Error {
  override name = 'Dead';
}

/** Makes the job ready again at once, without using an attempt. */
export class Release extends Error {
  override name = 'Release';
}

abstract class Delayed extends Error {
  readonly delayMs: number;

  constructor(delayMs: number, reason?: string) {
    super(reason);
    this.delayMs = Math.min(wholeMs('the delay', delayMs), 49 * 24 * 3_600_000);
  }
}

/** Fails this attempt, and retries after the delay instead of the queue's backoff. */
export class RetryIn extends Delayed {
  override name = 'RetryIn';
}

/** Puts the job back for the delay, without using an attempt. */
export class Snooze extends Delayed {
  override name = 'Snooze';
}

/**
 * A program may load several copies of the package, such as both of its builds. Shared symbols let instanceof recognize
 * the objects of all of them. Subclasses inherit the method, and keep the ordinary rule.
 */
export function recognizeCopies(classes: Record<string, { prototype: object }>): void {
  for (const [name, type] of Object.entries(classes)) {
    const brand = Symbol.for(`millrace.${name}`);
    Object.defineProperty(type.prototype, brand, { value: true });
    Object.defineProperty(type, Symbol.hasInstance, {
      value(this: unknown, value: unknown): boolean {
        return this === type ? brand in (Object(value) as object) : Function.prototype[Symbol.hasInstance].call(this, value);
      },
    });
  }
}

recognizeCopies({ MillraceError, UnknownOutcomeError, BatchError, CallError, NoWorkerError, Dead, Release, RetryIn, Snooze });
