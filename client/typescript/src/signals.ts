// Stops workers on SIGTERM and SIGINT.
import type { Server as HttpServer } from 'node:http';
import { Server } from 'node:net';
import { setInterval, setTimeout } from 'node:timers';

import type { Logger } from './http.js';
import { sleep } from './time.js';

/** A signal to a process group arrives twice if the parent passes its own on, as npm does. */
const REPEAT_MS = 1000;
/** Even an idle worker stays this long, or that repeat would kill the program during its cleanup. */
const LINGER_MS = 100;
/** How long after the drain the program's servers are left alone. */
const CLEANUP_MS = 3000;
/** A process that is alive this much later gets a warning. */
const WARN_MS = 2000;
const POLL_MS = 250;

// The listeners of all running workers, in all copies of the package.
const LISTENERS: unique symbol = Symbol.for('millrace.signalListeners');
const shared = globalThis as { [LISTENERS]?: Set<unknown> };
const listeners = (shared[LISTENERS] ??= new Set());

/**
 * Runs `work`, and calls `stop` on a signal. Listening takes away Node's default, which is to end the process. So unless
 * the program listens too, its servers no longer keep the process alive after the drain.
 */
export async function withSignals(work: () => Promise<void>, stop: () => void, logger: Logger): Promise<void> {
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
    if (received && !received.handledElsewhere) void allowExit(logger);
  }
}

/** Node has no supported way to list servers. Without this function of it, only the warning remains. */
function servers(): (Server & Partial<Pick<HttpServer, 'closeIdleConnections'>>)[] {
  const handles = (process as { _getActiveHandles?: () => unknown[] })._getActiveHandles?.() ?? [];
  return handles.filter(handle => handle instanceof Server);
}

/** Lets Node end the process once it has nothing to do but listen. process.exit would interrupt the program's cleanup. */
async function allowExit(logger: Logger): Promise<void> {
  const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms).unref());
  while (listeners.size > 0) await pause(POLL_MS);
  await pause(CLEANUP_MS);
  if (listeners.size > 0) return;
  for (const server of servers()) {
    server.unref();
    setInterval(() => server.closeIdleConnections?.(), POLL_MS).unref();
  }
  await pause(WARN_MS);
  logger.warn('millrace: a signal has stopped the worker, but the process is still running; close connections and timers, or call process.exit(), when work returns');
}
