// The application's code around each publish and each job.
import type { Job, NewMessage } from './message.js';

/** Each method must call `next`. It can replace the outcome only by throwing. */
export interface Hook {
  /** Surrounds a call of `publish` or `publishMany`, with its retries. It may change each message before `next`. */
  publish?(topic: string, messages: readonly NewMessage[], next: () => Promise<unknown>): unknown;
  /** Surrounds a call of the handler. */
  job?(job: Job, next: () => Promise<unknown>): unknown;
}

export function copyMessage(message: NewMessage): NewMessage {
  const copy = { ...message };
  copy.headers = { ...copy.headers };
  return copy;
}

/**
 * The outcome is that of `action` unless the hook throws, so a hook that forgets an `await` loses nothing. The action
 * never runs after a failure was reported, because a retry would then duplicate it.
 */
export async function around<T>(hook: (next: () => Promise<T>) => unknown, action: () => T | Promise<T>): Promise<T> {
  let outcome: Promise<T> | undefined;
  try {
    await hook(() => {
      outcome ??= new Promise<T>(resolve => resolve(action()));
      outcome.catch(() => undefined); // a rejection that nobody awaits yet would end the process
      return outcome;
    });
  } finally {
    outcome ??= Promise.reject(new TypeError('the hook did not call next'));
    await outcome.catch(() => undefined);
  }
  return outcome;
}
