// What declarations of queues and topics share. The broker decides which settings return to their defaults.

import type { Request, Transport } from './http.js';

/** The broker's answer to a creation or a change. */
export interface Declared {
  settings: Record<string, string | undefined>;
  warning?: string;
  kept?: string[];
}

/** A revision stands for a whole definition. */
export function isComplete(settings: { revision?: unknown }, complete: boolean): boolean {
  return complete || settings.revision !== undefined;
}

/** Changes an existing queue or topic. */
export async function sendChange(http: Transport, path: string, fields: object, complete: boolean, signal?: AbortSignal): Promise<Declared> {
  const request: Request = { method: 'PATCH', path, body: { ...fields, complete }, signal };
  return JSON.parse((await http.send(request)).text) as Declared;
}

/** Logs the settings that stay although a complete declaration does not name them. */
export function warnOfKept(http: Transport, subject: string, { kept = [] }: Declared): void {
  if (kept.length === 0) return;
  http.logger.warn(`millrace: ${subject}: these settings stay, because the revision is not new or resetting them could remove or move messages: ${kept.join(' ')}`);
}
