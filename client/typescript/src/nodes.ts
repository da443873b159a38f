// Chooses the node for requests, and ends those that get no answer.
// It finds a frozen node by probing it, because a short timeout would turn every election or slow flush into an unknown
// outcome.
import { performance } from 'node:perf_hooks';
import { clearInterval, setInterval } from 'node:timers';

import type { Exchange } from './exchange.js';

export const TIMED_OUT = 'timed out';

const TICK_MS = 100;
// A node with open requests is probed after this much silence, which is just above a worker's longest receive.
const PROBE_MS = 2300;
const PROBE_OTHERS_MS = 2800;
/** After this much silence a node is frozen, provided that another one answers. */
const FROZEN_MS = 3800;
/** The least pause after a failed probe, because each one costs an overloaded node a new connection. */
const PROBE_PAUSE_MS = 3000;
/**
 * The progress of an upload is invisible. So a request gets one more timeout for this many bytes that share the link,
 * which matches the slowest rate that the broker accepts while it is short of memory.
 */
const BYTES_PER_TIMEOUT = 768 << 10;
const MAX_UPLOAD_TIMEOUTS = 3;
/** The number of uploads that are assumed to share the link with a request, at most. */
const MAX_SHARING = 32;

/** Its times are those of the clock of Nodes. */
export class Node {
  readonly origin: string;
  readonly prefix: string;
  /** Its last request failed in the TLS handshake. */
  misconfigured = false;
  probing = false;
  /** It is not probed before then. */
  probeAt = 0;
  answeredAt = -Infinity;
  /** When it last owed no answer. */
  idleAt = 0;

  constructor(readonly url: string) {
    const { origin, pathname } = new URL(url);
    this.origin = origin;
    this.prefix = pathname.replace(/\/$/, '');
  }
}

interface Watched {
  node: Node;
  timeoutMs: number;
  /** Of the request's body. */
  bytes: number;
  /** The most bytes that open requests have had together since it began. */
  sharedBytes: number;
  /** How much of the response had arrived at the time `since`. */
  parts: number;
  since: number;
}

/** A small request is not prolonged by the others, because it does not wait for them on a fair link. */
function patienceMs({ timeoutMs, bytes, sharedBytes }: Watched): number {
  const aheadBytes = Math.min(sharedBytes, bytes * MAX_SHARING);
  return timeoutMs * (1 + Math.min(aheadBytes / BYTES_PER_TIMEOUT, MAX_UPLOAD_TIMEOUTS));
}

/** Uses one node until a request to it fails, and then the next. */
export class Nodes {
  readonly #all: Node[];
  readonly #open = new Map<Exchange, Watched>();
  #current: Node;
  /** Stands still while the process is blocked, so that answers which arrive meanwhile are read before any timeout. */
  #clock = 0;
  #ticker?: NodeJS.Timeout;
  #tickedAt = 0;

  /** `probe` sends a request that a running node answers at once. */
  constructor(urls: string[], private readonly probe: (node: Node) => Promise<Exchange>) {
    this.#all = urls.map(url => new Node(url));
    this.#current = this.#all[0] as Node;
  }

  get current(): Node {
    return this.#current;
  }

  get misconfigured(): boolean {
    return this.#all.every(node => node.misconfigured);
  }

  /** Moves on to the next node, unless another request has done so. */
  leave(node: Node): void {
    if (this.#current === node) this.#current = this.#all[(this.#all.indexOf(node) + 1) % this.#all.length] as Node;
  }

  /** Cancels the exchange if it makes no progress for `timeoutMs` and the time for uploads, or if its node freezes. */
  watch(exchange: Exchange, node: Node, timeoutMs: number, bytes: number): void {
    this.#open.set(exchange, { node, timeoutMs, bytes, sharedBytes: 0, parts: 0, since: this.#clock + TICK_MS });
    if (this.#ticker) return;
    this.#tickedAt = performance.now();
    this.#ticker = setInterval(() => this.#tick(), TICK_MS).unref();
  }

  ended(exchange: Exchange, node: Node): void {
    this.#open.delete(exchange);
    node.misconfigured = exchange.misconfigured;
    if (exchange.failure) return;
    node.answeredAt = this.#clock;
    node.probeAt = 0;
  }

  #tick(): void {
    const now = performance.now();
    this.#clock += Math.min(now - this.#tickedAt, 2 * TICK_MS);
    this.#tickedAt = now;
    let openBytes = 0;
    for (const { bytes } of this.#open.values()) openBytes += bytes;
    for (const [exchange, watched] of this.#open) {
      watched.sharedBytes = Math.max(watched.sharedBytes, openBytes);
      if (exchange.parts > watched.parts) {
        watched.parts = exchange.parts;
        watched.since = this.#clock;
        watched.node.answeredAt = this.#clock;
      } else if (this.#clock - watched.since > patienceMs(watched)) {
        exchange.cancel(TIMED_OUT);
      }
    }
    if (this.#all.length > 1) this.#all.forEach(node => this.#checkFrozen(node));
    if (this.#open.size === 0) {
      clearInterval(this.#ticker);
      this.#ticker = undefined;
    }
  }

  /** A slow answer alone proves nothing: the node may be waiting for its disk or an election. */
  #checkFrozen(node: Node): void {
    const owed = [...this.#open].filter(([, watched]) => watched.node === node);
    if (owed.length <= (node.probing ? 1 : 0)) node.idleAt = this.#clock;
    const silentSince = Math.max(node.idleAt, node.answeredAt);
    const silentMs = this.#clock - silentSince;
    const running = this.#all.find(other => other.answeredAt > silentSince + PROBE_MS);
    if (running && silentMs >= FROZEN_MS) {
      if (this.#current === node) this.#current = running;
      node.idleAt = this.#clock;
      for (const [exchange] of owed) exchange.cancel(`the node is silent, while ${running.url} answers`);
    } else if (!running && silentMs >= PROBE_OTHERS_MS) {
      this.#all.forEach(other => this.#startProbe(other));
    } else if (silentMs >= PROBE_MS) {
      this.#startProbe(node);
    }
  }

  #startProbe(node: Node): void {
    if (node.probing || this.#clock < node.probeAt) return;
    node.probing = true;
    void this.probe(node).then(({ failure }) => {
      node.probing = false;
      if (failure) node.probeAt = this.#clock + PROBE_PAUSE_MS * (1 + Math.random());
    });
  }
}
