// Requests with failover and backoff.
import { setTimeout as delay } from 'node:timers/promises';

import { MillraceError, UnknownOutcomeError } from './errors.js';

export type Method = 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';

export interface Logger {
  warn(message: string): void;
}

export interface ClientOptions {
  /** The nodes' API addresses, as a list or separated by commas. Default: MILLRACE_URL. */
  urls?: string | readonly string[];
  /** Default: MILLRACE_TOKEN. */
  token?: string;
  /** How long a request is retried. Default: 30 s. */
  timeoutMs?: number;
  /** Default: console. */
  logger?: Logger;
  /** For client certificates or a proxy. Default: the global fetch. */
  fetch?: typeof fetch;
}

export interface Request {
  method: Method;
  path: string;
  body?: object;
  query?: Record<string, string | number | undefined>;
  contentType?: string;
  /** How long the broker may hold the request. */
  waitMs?: number;
  signal?: AbortSignal;
}

export interface Answer {
  headers: Headers;
  text: string;
}

/** After this time a node counts as hung. An election and fetch's connect timeout take less. */
const ANSWER_TIMEOUT_MS = 12_000;

export function topicPath(...names: string[]): string {
  // fetch resolves dot segments even if they are escaped, so the request would reach another resource.
  if (names.some(name => !name || name === '.' || name === '..')) throw new TypeError('a name must not be empty, "." or ".."');
  return '/v1/topics/' + names.map(encodeURIComponent).join('/');
}

/** Refuses options that are left over, so that `delay` for `delayMs` is not ignored in JavaScript. */
export function refuseUnknown(options: object): void {
  const names = Object.keys(options);
  if (names.length > 0) throw new TypeError(`unknown option: ${names.join(', ')}`);
}

export function backoff(failures: number): number {
  return (Math.min(50 * 2 ** failures, 2000) * (1 + Math.random())) / 2;
}

/** Rejects with the signal's reason, as fetch does. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await delay(Math.max(0, ms), undefined, { signal }).catch(() => signal?.throwIfAborted());
}

function refusal({ status, headers }: Response, text: string): MillraceError {
  if (headers.get('Content-Type') === 'application/problem+json') {
    const { code, detail, hint } = JSON.parse(text) as { code?: string; detail: string; hint?: string };
    if (code) {
      const error = new MillraceError(code, hint ? `${detail}; ${hint}` : detail, status);
      return status === 500 || status === 504 ? new UnknownOutcomeError(error.message) : error;
    }
  }
  // From a proxy, which may have passed the request on.
  const detail = `HTTP ${status}: ${text.slice(0, 200)}`;
  return status >= 500 ? new UnknownOutcomeError(detail) : new MillraceError('UNAVAILABLE', detail, status);
}

function networkError(url: string, error: unknown): MillraceError {
  let cause = error instanceof Error ? (error.cause ?? error) : error;
  if (cause instanceof AggregateError) cause = cause.errors[0]; // one for each address of the host
  const { syscall, code = '' } = Object(cause) as NodeJS.ErrnoException;
  if (syscall === 'connect' || syscall === 'getaddrinfo' || /CONNECT_TIMEOUT|CERT|UNABLE_TO_VERIFY/.test(code)) {
    return new MillraceError('UNAVAILABLE', `cannot connect to ${url}: ${String(cause)}`);
  }
  return new UnknownOutcomeError(`no answer from ${url}: ${String(cause)}`);
}

/** Uses one node until a request to it fails, and then the next. */
export class Transport {
  readonly timeoutMs: number;
  readonly logger: Logger;
  readonly #urls: string[];
  readonly #headers: Record<string, string>;
  readonly #fetch?: typeof fetch;
  #node = 0;

  constructor({ urls, token = process.env.MILLRACE_TOKEN, timeoutMs = 30_000, logger = console, fetch, ...rest }: ClientOptions) {
    refuseUnknown(rest);
    urls ??= process.env.MILLRACE_URL ?? 'http://127.0.0.1:7680';
    this.#urls = (typeof urls === 'string' ? urls.split(',') : urls).map(url => url.trim().replace(/\/+$/, ''));
    if (this.#urls.length === 0 || !this.#urls.every(url => /^https?:\/\/[^@]+$/i.test(url) && URL.canParse(url))) {
      throw new TypeError('each URL must look like http://HOST:7680, without credentials');
    }
    if (!(timeoutMs > 0)) throw new RangeError('timeoutMs must be positive');
    if (token && /[^!-~]/.test(token.trim())) throw new TypeError('the token must be one word of ASCII');
    this.timeoutMs = timeoutMs;
    this.logger = logger;
    this.#headers = token ? { Authorization: `Bearer ${token.trim()}` } : {};
    this.#fetch = fetch;
  }

  /** Retries until the timeout. A request that may have taken effect is repeated only if it is idempotent. */
  async send(request: Request, { idempotent = true, timeoutMs = this.timeoutMs } = {}): Promise<Answer> {
    const deadline = performance.now() + timeoutMs;
    for (let failures = 0; ; failures++) {
      try {
        return await this.sendOnce(request, timeoutMs / 2);
      } catch (error) {
        if (!(error instanceof MillraceError && error.retriable)) throw error;
        const pause = backoff(failures) + (error.status === 429 ? 1000 : 0);
        if ((error instanceof UnknownOutcomeError && !idempotent) || performance.now() + pause >= deadline) throw error;
        await sleep(pause, request.signal);
      }
    }
  }

  async sendOnce({ method, path, body, query = {}, contentType, waitMs = 0, signal }: Request, timeoutMs = Infinity): Promise<Answer> {
    const node = this.#node;
    const base = this.#urls[node] as string;
    const url = new URL(base + path);
    for (const [name, value] of Object.entries(query)) {
      if (value != null) url.searchParams.set(name, String(value));
    }
    const timeout = new AbortController();
    const init: RequestInit = {
      method,
      headers: { ...this.#headers, 'Content-Type': contentType ?? 'application/json' },
      body: body && JSON.stringify(body),
      redirect: 'manual',
      signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal,
    };
    const timer = setTimeout(() => timeout.abort(new Error('timed out')), waitMs + Math.min(timeoutMs, this.timeoutMs / 2, ANSWER_TIMEOUT_MS));
    let error: MillraceError;
    try {
      const response = await (this.#fetch ?? fetch)(url, init);
      const text = await response.text();
      if (response.ok) return { headers: response.headers, text };
      error = refusal(response, text);
    } catch (cause) {
      signal?.throwIfAborted();
      error = networkError(base, cause);
    } finally {
      clearTimeout(timer);
    }
    if (error.retriable && this.#node === node) this.#node = (node + 1) % this.#urls.length;
    throw error;
  }
}
