// Describes what a handler has thrown.
import { format } from 'node:util';

/** What the broker keeps of a reason. */
const MAX_REASON_BYTES = 1024;
/** The share of the messages, which leaves room for some of the stack. */
const MESSAGES_BYTES = 720;
const MAX_ERRORS = 6;

/** Returns valid Unicode of at most this many bytes. */
export function truncate(text: string, bytes = MAX_REASON_BYTES): string {
  const buffer = Buffer.allocUnsafe(bytes);
  return buffer.toString('utf8', 0, buffer.write(text));
}

export function isError(value: unknown): value is Error & { errors?: unknown } {
  return value instanceof Error || Error.isError(value);
}

/** An error that a handler returns counts as thrown. So does its class, which is a forgotten `new`. */
export function unlessFailure(result: unknown): unknown {
  if (isError(result)) throw result;
  const isErrorClass = typeof result === 'function' && (result === Error || result.prototype instanceof Error);
  if (isErrorClass) throw new TypeError(`the handler returned the class ${result.name}, without new`);
  return result;
}

/** Returns the error, its causes, and the members of an AggregateError. */
function chainOf(error: unknown): unknown[] {
  const chain = new Set([error]);
  for (const link of chain) {
    if (!isError(link)) continue;
    const members: unknown[] = Array.isArray(link.errors) ? link.errors : [];
    for (const cause of [link.cause, ...members]) {
      if (cause != null && chain.size < MAX_ERRORS) chain.add(cause);
    }
  }
  return [...chain];
}

/** Returns the messages of an error and its causes, and then its stack: bounded as a reason, and whole for the log. */
export function describe(error: unknown): { reason: string; log: string } {
  try {
    const messages = chainOf(error).map(link => (isError(link) ? String(link) : format(link)));
    const frames = (isError(error) && error.stack?.match(/\n {4}at .*/g)?.join('')) || '';
    const short = messages.map(message => truncate(message, Math.floor(MESSAGES_BYTES / messages.length)));
    return { reason: truncate(short.join('; caused by ') + frames), log: messages.join('; caused by ') + frames };
  } catch {
    const reason = 'the handler threw a value that cannot be converted to text';
    return { reason, log: reason };
  }
}

/** The reason of Dead, RetryIn or Snooze is the handler's own text. */
export function chosenReason({ message, cause }: Error): string {
  return truncate(cause == null ? message : `${message}; caused by ${describe(cause).reason}`);
}
