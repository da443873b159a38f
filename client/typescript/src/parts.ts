// Reads the parts of a batch for its callback.
import { MillraceError } from './errors.js';
import type { Transport } from './http.js';
import { decodeStatus, type Message, type Status, type StatusJSON } from './message.js';

/** The broker shortens a page that has large results. */
const PAGE = 10_000;

/** An application may have its own headers with some of these names. */
export function isCallback({ headers }: Message): boolean {
  return 'x-parts' in headers && 'x-batch' in headers && 'x-flow-parent' in headers;
}

/** Returns no parts for a job that only has the headers of a callback, such as its dead letter. */
export async function readParts(http: Transport, queuePath: string, { partition, offset }: Message, signal: AbortSignal): Promise<Status[]> {
  const parts: Status[] = [];
  let after: string | undefined;
  try {
    do {
      const { text } = await http.send({ method: 'GET', path: `${queuePath}/job/parts`, query: { partition, offset, after, limit: PAGE }, signal });
      const page = JSON.parse(text) as { parts: StatusJSON[]; next?: string };
      parts.push(...page.parts.map(decodeStatus));
      after = page.next;
    } while (after !== undefined);
  } catch (error) {
    // A missing route has the same code, but the status 404.
    const hasNoBatch = error instanceof MillraceError && error.status === 400 && after === undefined;
    if (!hasNoBatch) throw error;
  }
  return parts;
}
