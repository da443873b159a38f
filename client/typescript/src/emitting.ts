// Lets a handler publish to its own topic although that is full.
import { AsyncLocalStorage } from 'node:async_hooks';

import { BatchError, type MillraceError } from './errors.js';

interface Shared {
  /** The topic of the job whose handler is running. */
  handledTopic: AsyncLocalStorage<string>;
  /** The errors with which max_backlog has refused a handler's publish to its own topic. */
  refusals: WeakSet<object>;
}

// A handler may publish through another copy of the package.
const SHARED = Symbol.for('millrace.emitting');
const globals = globalThis as { [SHARED]?: Shared };
globals[SHARED] ??= { handledTopic: new AsyncLocalStorage(), refusals: new WeakSet() };

export const { handledTopic, refusals } = globals[SHARED];

/** How long a job is snoozed if its topic has refused even a handler. */
export const FULL_TOPIC_DELAY_MS = 5000;

/** Returns the refusal, if a handler has failed because its own topic had no room for a publish. */
export function fullTopicRefusal(error: unknown): MillraceError | undefined {
  const causes = error instanceof Error ? [error, error.cause] : [];
  const failures = causes.flatMap((cause): unknown[] => (cause instanceof BatchError ? cause.results : [cause]));
  return failures.find((failure): failure is MillraceError => failure instanceof Error && refusals.has(failure));
}
