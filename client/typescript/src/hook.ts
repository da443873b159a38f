// The application's code around each publish and each job.
import { unlessFailure } from './failure.js';
import { isFlow, type Step, stepsOf, withSteps } from './flow.js';
import type { ActiveJob, Job, NewMessage } from './message.js';

/** Each method must call `next`. It can replace the outcome only by throwing. */
export interface Hook {
  /**
   * Surrounds a call of `publish` or `publishMany`, with its retries. It may change each message before `next`. It is
   * also called for the steps or events that a handler has returned, but ends before they are stored.
   */
  publish?(topic: string, messages: readonly NewMessage[], next: () => Promise<unknown>): unknown;
  /** Surrounds a call of the handler. */
  job?(job: Job, next: () => Promise<unknown>): unknown;
}

export function copyMessage<M extends NewMessage>(message: M): M {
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
      outcome ??= Promise.try(action);
      outcome.catch(() => undefined); // a rejection that nobody awaits yet would end the process
      return outcome;
    });
  } finally {
    outcome ??= Promise.reject(new TypeError('the hook did not call next'));
    await outcome.catch(() => undefined);
  }
  return outcome;
}

/** Shows the steps of a flow to the hook while the job's context lasts, so that a trace goes on in them. */
async function publishSteps(hook: Hook, job: Job, result: unknown): Promise<unknown> {
  if (!hook.publish || !isFlow(result)) return result;
  const steps = stepsOf(result).map(copyMessage);
  const topicOf = (step: Step): string => step.topic ?? job.topic;
  for (const topic of new Set(steps.map(topicOf))) {
    await around(next => hook.publish?.(topic, steps.filter(step => topicOf(step) === topic), next), () => undefined);
  }
  return withSteps(result, steps);
}

export function hooked(hook: Hook, handler: (job: ActiveJob) => unknown): (job: ActiveJob) => unknown {
  return job => {
    const run = async (): Promise<unknown> => publishSteps(hook, job, unlessFailure(await handler(job)));
    return hook.job ? around(next => hook.job?.(job, next), run) : run();
  };
}
