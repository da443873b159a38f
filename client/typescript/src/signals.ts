// Stops workers on SIGTERM and SIGINT.
import cluster from 'node:cluster';
import { setTimeout } from 'node:timers';

import { sleep } from './time.js';

/** A signal to a process group arrives twice if the parent passes its own on, as npm does. */
const REPEAT_MS = 1000;
/** Even an idle worker stays this long, or that repeat would kill the program during its cleanup. */
const LINGER_MS = 100;
/** How long a program has for its cleanup, if it would otherwise never end. */
const CLEANUP_MS = 3000;

// The listeners of all running workers, in all copies of the package.
const LISTENERS: unique symbol = Symbol.for('millrace.signalListeners');
const shared = globalThis as { [LISTENERS]?: Set<unknown> };
const listeners = (shared[LISTENERS] ??= new Set());

function isServing(): boolean {
  return cluster.isWorker || process.getActiveResourcesInfo().includes('TCPServerWrap');
}

/**
 * Runs `work`, and calls `stop` on a signal. Listening takes away Node's default, which is to end the process. So unless
 * the program listens too, this ends a process that a server or a hung handler keeps alive after the drain.
 */
export async function withSignals(work: () => Promise<void>, stop: () => void, hasHungHandlers: () => boolean): Promise<void> {
  let received: { handledElsewhere: boolean; lingered: Promise<void> } | undefined;
  const unlisten = (): unknown => process.off('SIGTERM', listener).off('SIGINT', listener);
  const listener = (name: NodeJS.Signals): void => {
    received ??= { handledElsewhere: process.listeners(name).some(other => !listeners.has(other)), lingered: sleep(LINGER_MS) };
    setTimeout(unlisten, REPEAT_MS).unref(); // then a second signal ends the process
    stop();
  };
  listeners.add(listener);
  // First, so that it sees the listeners of process.once before they are removed.
  process.prependListener('SIGTERM', listener).prependListener('SIGINT', listener);
  try {
    await work();
    await received?.lingered;
  } finally {
    unlisten();
    listeners.delete(listener);
    if (received && !received.handledElsewhere) void exitIfStuck(hasHungHandlers);
  }
}

async function exitIfStuck(hasHungHandlers: () => boolean): Promise<void> {
  const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms).unref());
  while (listeners.size > 0) await pause(LINGER_MS);
  await pause(CLEANUP_MS);
  if (listeners.size === 0 && (isServing() || hasHungHandlers())) process.exit();
}
