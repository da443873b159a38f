// Keeps a worker's leases while a handler blocks the event loop.
//
// The worker notes each lease in a table in shared memory. A thread extends those that the worker has failed to extend in
// time. So a job costs no message, and the thread normally sends nothing.
import { performance } from 'node:perf_hooks';
import { Worker as Thread } from 'node:worker_threads';

import type { Transport } from './http.js';
import { keepLeases, type KeeperData, type Row } from './keeper-thread.js';

const LAYOUT: KeeperData['layout'] = { rowBytes: 136, until: 0, due: 8, visibilityMs: 16, busyUntil: 24, running: 32, reclaim: 33, receiptLength: 34, receipt: 35 };

export class Keeper {
  readonly #table: Buffer<SharedArrayBuffer>;
  /** The offset of each lease's row. */
  readonly #used = new Map<object, number>();
  /** Rows that were used before. Reusing them keeps the thread's scan short. */
  readonly #free: number[] = [];
  #started = false;
  #thread?: Thread;
  #authorization?: string;

  constructor(private readonly http: Transport, private readonly queuePath: string, rows: number) {
    this.#table = Buffer.from(new SharedArrayBuffer(rows * LAYOUT.rowBytes));
  }

  /** Adds or updates a lease. The first one starts the thread, so that an idle worker needs none. */
  note(lease: object, row: Row): void {
    const at = this.#used.get(lease) ?? this.#free.pop() ?? this.#used.size * LAYOUT.rowBytes;
    if (at >= this.#table.length) return;
    if (!this.#used.has(lease)) {
      this.#used.set(lease, at);
      this.#table[at + LAYOUT.receiptLength] = this.#table.write(row.receipt, at + LAYOUT.receipt, LAYOUT.rowBytes - LAYOUT.receipt, 'latin1');
    }
    this.#table[at + LAYOUT.running] = Number(row.running);
    this.#table[at + LAYOUT.reclaim] = Number(row.reclaim);
    this.#table.writeDoubleLE(row.visibilityMs, at + LAYOUT.visibilityMs);
    this.#table.writeDoubleLE(row.busyUntil, at + LAYOUT.busyUntil);
    this.#table.writeDoubleLE(row.due, at + LAYOUT.due);
    this.#table.writeDoubleLE(row.until, at + LAYOUT.until);
    if (!this.#started) this.#start();
    const { lastAuthorization } = this.http;
    if (lastAuthorization !== this.#authorization) this.#thread?.postMessage(lastAuthorization);
    this.#authorization = lastAuthorization;
  }

  forget(lease: object): void {
    const at = this.#used.get(lease);
    if (at === undefined) return;
    this.#table.writeDoubleLE(0, at + LAYOUT.until);
    this.#used.delete(lease);
    this.#free.push(at);
  }

  close(): void {
    this.#started = true;
    void this.#thread?.terminate();
  }

  #start(): void {
    this.#started = true;
    const warn = (error: unknown): void => this.http.logger.warn(`millrace: cannot extend leases while the event loop is blocked: ${String(error)}`);
    const workerData: KeeperData = {
      table: this.#table.buffer,
      layout: LAYOUT,
      clockOriginMs: Number(process.hrtime.bigint()) / 1e6 - performance.now(),
      urls: this.http.urls.map(url => `${url}${this.queuePath}/settle`),
      tls: this.http.tls,
    };
    // A file would have to be found in both builds of the package, and in bundles. esbuild adds calls of __name.
    const source = `const __name = f => f; (${String(keepLeases)})()`;
    try {
      // The program's own flags would load its hooks again.
      this.#thread = new Thread(source, { eval: true, workerData, execArgv: [], env: {}, name: 'millrace-leases' });
      this.#thread.on('message', warn).on('error', warn).unref();
    } catch (error) {
      warn(error);
    }
  }
}
