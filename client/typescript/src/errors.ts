/** A request failed. `code` is the broker's, or UNAVAILABLE; `status` is 0 without a response. */
export class MillraceError extends Error {
  override name = 'MillraceError';

  constructor(readonly code: string, readonly detail: string, readonly status = 0) {
    super(`${code}: ${detail}`);
  }

  /** Whether the same request may succeed later, or on another node. */
  get retriable(): boolean {
    return [0, 408, 429].includes(this.status) || (this.status >= 500 && this.status !== 501);
  }
}

/** The request may or may not have taken effect. */
export class UnknownOutcomeError extends MillraceError {
  override name = 'UnknownOutcomeError';

  constructor(detail: string) {
    super('UNKNOWN_OUTCOME', detail.replace(/^UNKNOWN_OUTCOME: /, ''));
  }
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
    this.delayMs = Math.min(Math.max(0, delayMs), 49 * 24 * 3_600_000);
    if (Number.isNaN(this.delayMs)) throw new TypeError(`the delay ${delayMs} is not a number of milliseconds`);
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
