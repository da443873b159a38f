// Thousands of calls may share a signal. They share one listener too, because Node warns of more than ten.
const callbacks = new WeakMap<AbortSignal, Set<() => void>>();

function notify(this: AbortSignal): void {
  callbacks.get(this)?.forEach(callback => callback());
}

/** Settles as the promise does. If the signal aborts first, it calls `cancel` and rejects with the signal's reason. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal, cancel?: () => void): Promise<T> {
  if (!signal) return promise;
  const shared = callbacks.getOrInsertComputed(signal, () => new Set());
  return new Promise((resolve, reject) => {
    const abort = (): void => {
      reject(signal.reason as Error);
      cancel?.();
    };
    if (shared.size === 0) signal.addEventListener('abort', notify);
    shared.add(abort);
    if (signal.aborted) abort();
    void promise.then(resolve, reject).then(() => {
      shared.delete(abort);
      if (shared.size === 0) signal.removeEventListener('abort', notify);
    });
  });
}
