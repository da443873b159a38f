// The thread of a Keeper.
import type { SecureContextOptions } from 'node:tls';

/**
 * A lease. Its times are those of the worker's performance.now. The table has no lock: a row that is read during a change
 * may be wrong once, which costs at most a refused request.
 */
export interface Row {
  /** After which it is no longer extended. 0 in a free row. */
  until: number;
  /** When the worker is late with its extension. */
  due: number;
  /** 0 in a row that was never used. */
  visibilityMs: number;
  /** When its handler times out. If that does not run, when one that began at the row's last change would. */
  busyUntil: number;
  /** Its handler has started, and has no outcome yet. */
  running: boolean;
  reclaim: boolean;
  receipt: string;
}

export interface KeeperData {
  table: SharedArrayBuffer;
  /** The size of a row, and the offsets of its fields. */
  layout: Record<keyof Row | 'receiptLength' | 'rowBytes', number>;
  /** The time of process.hrtime, which threads share, at which the worker's clock was 0. */
  clockOriginMs: number;
  /** Of the queue's route settle, on each node. */
  urls: string[];
  tls?: SecureContextOptions;
}

/** The thread runs the source of this function, which therefore must use nothing else of the package. */
export async function keepLeases(): Promise<void> {
  const MAX_ITEMS = 1000;
  const MAX_PAUSE_MS = 1000;
  const threads = process.getBuiltinModule('node:worker_threads');
  const { table, layout, clockOriginMs, urls, tls } = threads.workerData as KeeperData;
  const bytes = Buffer.from(table);
  const now = (): number => Number(process.hrtime.bigint()) / 1e6 - clockOriginMs;
  /** By receipt: when the leases that this thread has extended are due again. */
  let dueAgain = new Map<string, number>();
  let node = 0;
  let warned = false;
  let authorization: string | undefined;
  threads.parentPort?.on('message', (header?: string) => (authorization = header));

  function* rows(): Generator<Row> {
    for (let at = 0; at < bytes.length; at += layout.rowBytes) {
      const visibilityMs = bytes.readDoubleLE(at + layout.visibilityMs);
      if (visibilityMs === 0) return;
      const receiptEnd = at + layout.receipt + bytes.readUint8(at + layout.receiptLength);
      yield {
        until: bytes.readDoubleLE(at + layout.until),
        due: bytes.readDoubleLE(at + layout.due),
        visibilityMs,
        busyUntil: bytes.readDoubleLE(at + layout.busyUntil),
        running: bytes[at + layout.running] === 1,
        reclaim: bytes[at + layout.reclaim] === 1,
        receipt: bytes.toString('latin1', at + layout.receipt, receiptEnd),
      };
    }
  }

  async function post(url: string, body: string, timeoutMs: number): Promise<unknown> {
    const { request } = /^https:/i.test(url) ? process.getBuiltinModule('node:https') : process.getBuiltinModule('node:http');
    const headers = { 'User-Agent': 'node', 'Content-Type': 'application/json', ...(authorization && { Authorization: authorization }) };
    const response = await new Promise<NodeJS.ReadableStream & { statusCode?: number }>((resolve, reject) => {
      request(url, { ...tls, method: 'POST', headers, signal: AbortSignal.timeout(timeoutMs) }, resolve).on('error', reject).end(body);
    });
    const text = await process.getBuiltinModule('node:stream/consumers').text(response);
    if ((response.statusCode ?? 0) >= 300) throw new Error(`HTTP ${String(response.statusCode)}: ${text.slice(0, 200)}`);
    return JSON.parse(text);
  }

  async function extend(late: Row[], timeoutMs: number): Promise<void> {
    const sentAt = now();
    const items = late.map(({ receipt, visibilityMs, reclaim }) => ({ receipt, action: 'extend', visibility: `${Math.ceil(visibilityMs)}ms`, reclaim }));
    const { results } = (await post(urls[node] as string, JSON.stringify({ items }), timeoutMs)) as { results: { error?: { status: number; detail: string } }[] };
    let outage: string | undefined;
    for (const [i, { receipt, visibilityMs }] of late.entries()) {
      const error = results[i]?.error;
      if (error && error.status >= 500) outage = error.detail;
      else dueAgain.set(receipt, sentAt + visibilityMs / 3); // a lease that has ended is not asked for sooner either
    }
    if (outage !== undefined) throw new Error(outage);
  }

  for (;;) {
    const visibilityMs = bytes.readDoubleLE(layout.visibilityMs); // the first row was used before the thread began
    await new Promise(resolve => setTimeout(resolve, Math.min(visibilityMs / 10, MAX_PAUSE_MS)));
    const time = now();
    const used = [...rows()].filter(({ until }) => until > 0);
    const running = used.filter(row => row.running);
    // Once all handlers have outlasted their timeouts, the other jobs may never be started or settled. If none runs, other
    // code blocks the event loop, such as another queue's handler. It gets one timeout too.
    const mayReturn = (running.length > 0 ? running : used).some(({ busyUntil }) => time < busyUntil);
    const late = mayReturn ? used.filter(({ due, until }) => due <= time && time < until) : [];
    dueAgain = new Map(late.map(({ receipt }) => [receipt, dueAgain.get(receipt) ?? time]));
    const unextended = late.filter(({ receipt }) => (dueAgain.get(receipt) ?? time) <= time);
    try {
      while (unextended.length > 0) {
        await extend(unextended.splice(0, MAX_ITEMS), Math.ceil(Math.max(visibilityMs / 6, 1000)));
        warned = false;
      }
    } catch (error) {
      node = (node + 1) % urls.length;
      if (!warned) threads.parentPort?.postMessage(String(error));
      warned = true;
    }
  }
}
