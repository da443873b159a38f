// Requests with a bounded number of connections, failover and backoff.
import { randomBytes } from 'node:crypto';
import { performance } from 'node:perf_hooks';
import type { SecureContextOptions } from 'node:tls';

import { abortable } from './abort.js';
import { type Authorization, bearer, loginFromFile, refuseClearText, tlsFromEnvironment, warnOfUnusedLogin } from './environment.js';
import { errorOf, MillraceError, type Problem, stillUnknown, UnknownOutcomeError } from './errors.js';
import { Exchange, handshakeUnanswered, JSON_LINES, type LineReader, type Method, usesBuiltInFetch } from './exchange.js';
import type { Hook } from './hook.js';
import { HttpsDispatcher } from './https.js';
import { Limiter } from './limiter.js';
import { type Node, Nodes } from './nodes.js';
import { refuseUnknown } from './options.js';
import { backoff, sleep } from './time.js';

export interface Logger {
  warn(message: string): void;
}

export interface ClientOptions {
  /** The nodes' API addresses, as a list, or separated by commas or spaces. Default: MILLRACE_URL. */
  urls?: string | readonly string[];
  /** Default: MILLRACE_TOKEN, MILLRACE_TOKEN_FILE, or MILLRACE_USER with MILLRACE_PASSWORD_FILE. */
  token?: string;
  /** How long a request is retried. Default: 30 s. */
  timeoutMs?: number;
  /** Default: console. */
  logger?: Logger;
  /** For client certificates or a proxy. Default: the connections of the global fetch. */
  fetch?: typeof fetch;
  /** Runs around each publish and each job. */
  hook?: Hook;
}

export interface Request extends LineReader {
  method: Method;
  path: string;
  /** A string is already JSON. */
  body?: object | string;
  /** Instead of body: JSON Lines. */
  lines?: string;
  query?: Record<string, string | number | undefined>;
  /** How long the broker may hold the request. */
  waitMs?: number;
  signal?: AbortSignal;
  /** The header Millrace-Attempt. */
  attempt?: string;
  /** The header Millrace-Handler. */
  handler?: string;
}

/** Requests at a time, not counting those of workers and those that the broker holds. */
const POOL_SIZE = 32;
/** After this time a request counts as lost. An election and undici's connect timeout take less. */
const ANSWER_TIMEOUT_MS = 12_000;
const PROBE_TIMEOUT_MS = 3000;

export function topicPath(...names: string[]): string {
  // fetch resolves dot segments even if they are escaped, so the request would reach another resource.
  if (names.some(name => !name || name === '.' || name === '..')) throw new TypeError('a name must not be empty, "." or ".."');
  return '/v1/topics/' + names.map(encodeURIComponent).join('/');
}

function isHttps(url: string): boolean {
  return /^https:/i.test(url);
}

function target({ path, query }: Request): string {
  if (!query) return path;
  const given = Object.entries(query).filter(([, value]) => value != null);
  return `${path}?${new URLSearchParams(given.map(([name, value]): [string, string] => [name, String(value)])).toString()}`;
}

export function parseObject(text: string): object | undefined {
  try {
    return Object(JSON.parse(text)) as object;
  } catch {
    return undefined;
  }
}

function failureOf(exchange: Exchange, { url }: Node): MillraceError | undefined {
  const { failure, status, text } = exchange;
  if (failure && exchange.sent) {
    const notHttp = /Expected HTTP\//.test(String(failure)); // from the parser of Node.js
    const hint = notHttp ? '; use the port of the HTTP API, by default 7680 and not 7654' : '';
    return new UnknownOutcomeError(`no answer from ${url}: ${String(failure)}${hint}`, { cause: failure });
  }
  if (failure) {
    let hint = '';
    if (exchange.misconfigured) hint = '; check that this port serves TLS, and that MILLRACE_TLS_CA or NODE_EXTRA_CA_CERTS names its authority';
    else if (handshakeUnanswered(failure)) hint = '; the broker is overloaded or unreachable';
    return new MillraceError('UNAVAILABLE', `cannot connect to ${url}: ${String(failure).trim()}${hint}`, 0, { cause: failure });
  }
  if (status < 300) return undefined;
  const problem = exchange.header('content-type') === 'application/problem+json' && parseObject(text);
  if (problem && 'code' in problem) return errorOf({ ...(problem as Problem), status });
  // From a proxy, which may have passed the request on.
  const detail = `HTTP ${status}: ${text.slice(0, 200)}`;
  return status >= 500 ? new UnknownOutcomeError(detail) : new MillraceError('UNAVAILABLE', detail, status);
}

export function suggestsOverload(error: unknown): boolean {
  return error instanceof MillraceError && (error.status === 429 || handshakeUnanswered(error.cause));
}

export class Transport {
  readonly timeoutMs: number;
  readonly logger: Logger;
  readonly nodes: Nodes;
  readonly urls: readonly string[];
  /** A private field, like the login, so that printing the client shows no secret. */
  readonly #tls?: SecureContextOptions;
  #lastAuthorization?: string;
  readonly #pool = new Limiter(POOL_SIZE);
  readonly #authorization: Authorization;
  readonly #https?: HttpsDispatcher;
  readonly #fetch?: typeof fetch;
  /** Of the last request, if it may pass. */
  #outage?: MillraceError;
  readonly hook?: Hook;

  constructor({ urls, token = process.env.MILLRACE_TOKEN || undefined, timeoutMs = 30_000, logger = console, fetch, hook, ...rest }: ClientOptions) {
    refuseUnknown(rest);
    this.hook = hook;
    urls ??= process.env.MILLRACE_URL ?? 'http://127.0.0.1:7680';
    const list = (typeof urls === 'string' ? urls.split(/[\s,]+/).filter(Boolean) : urls).map(url => url.trim().replace(/\/+$/, ''));
    if (list.length === 0 || !list.every(url => /^https?:\/\/[^@]+$/i.test(url) && URL.canParse(url))) {
      throw new TypeError('each URL must look like http://HOST:7680, without credentials');
    }
    if (!(timeoutMs > 0)) throw new RangeError('timeoutMs must be positive');
    this.timeoutMs = timeoutMs;
    this.logger = logger;
    this.nodes = new Nodes(list, node => this.#exchange(node, { method: 'GET', path: '/v1/me' }, PROBE_TIMEOUT_MS));
    // A given fetch may have a client certificate, whose user a login from a file would replace.
    this.#authorization = token === undefined && !fetch ? loginFromFile() : bearer(token);
    if (this.#authorization()) refuseClearText(list);
    if (token === undefined && fetch) warnOfUnusedLogin(message => logger.warn(message));
    this.urls = list;
    this.#tls = !fetch && list.some(isHttps) ? tlsFromEnvironment() : undefined;
    this.#https = this.#tls && new HttpsDispatcher(this.#tls);
    this.#fetch = fetch;
  }

  get tls(): SecureContextOptions | undefined {
    return this.#tls;
  }

  /** The header of the latest request. */
  get lastAuthorization(): string | undefined {
    return this.#lastAuthorization;
  }

  /** Whether another thread can reach the broker in the same way, which it cannot through the program's own fetch. */
  get isPortable(): boolean {
    return !this.#fetch && usesBuiltInFetch();
  }

  /** Retries until the timeout. A request that may have taken effect is repeated only if it is idempotent. */
  async send(request: Request, { idempotent = true } = {}): Promise<Exchange> {
    const deadline = performance.now() + this.timeoutMs;
    // A repeat has a higher number, so the broker refuses an earlier attempt that arrives after it.
    const id = idempotent && request.method !== 'GET' && randomBytes(8).toString('hex');
    let number = 0;
    const attempt = (): Promise<Exchange> => this.sendOnce(id ? { ...request, attempt: `${id}.${number}` } : request);
    let unknown: UnknownOutcomeError | undefined;
    for (let failures = 0; ; failures++) {
      try {
        return await (request.waitMs ? attempt() : abortable(this.pooled(deadline, attempt), request.signal));
      } catch (error) {
        request.signal?.throwIfAborted();
        if (!(error instanceof MillraceError)) throw error;
        const pause = this.pauseAfter(error, failures);
        if (request.method !== 'GET' && error instanceof UnknownOutcomeError) {
          unknown ??= error;
          number++;
        }
        if ((unknown && !idempotent) || performance.now() + pause >= deadline) throw stillUnknown(unknown, error);
        await sleep(pause, request.signal);
      }
    }
  }

  /** Returns the time until the next try, which is infinite if none can help. */
  pauseAfter(error: MillraceError, failures: number): number {
    if (!error.retriable || this.nodes.misconfigured) return Infinity;
    return backoff(failures) + (error.status === 429 ? 1000 : 0);
  }

  /** Runs the task when a connection is free. It may wait beyond the deadline, but only while the broker makes progress. */
  pooled<T>(deadline: number, task: () => Promise<T>): Promise<T> {
    return this.#pool.run(() => {
      if (this.#outage && performance.now() > deadline) {
        throw new MillraceError('UNAVAILABLE', `not sent in time, because other requests failed: ${this.#outage.detail}`);
      }
      return task();
    });
  }

  async sendOnce(request: Request, timeoutMs = Infinity): Promise<Exchange> {
    request.signal?.throwIfAborted();
    const node = this.nodes.current;
    const exchange = await this.#exchange(node, request, (request.waitMs ?? 0) + Math.min(timeoutMs, this.timeoutMs / 2, ANSWER_TIMEOUT_MS));
    const error = failureOf(exchange, node);
    this.#outage = error?.retriable ? error : undefined;
    if (this.#outage) this.nodes.leave(node);
    if (error) throw error;
    return exchange;
  }

  /** Sends `count` items, and returns a response that has a result for each. */
  async sendItems<T extends { results: { error?: Problem }[] }>(request: Request, count: number, timeoutMs?: number): Promise<T> {
    const node = this.nodes.current;
    const { text } = await this.sendOnce(request, timeoutMs);
    const answer = parseObject(text) as Partial<T> | undefined;
    if (!Array.isArray(answer?.results) || answer.results.length !== count) {
      throw new UnknownOutcomeError(`unexpected answer from ${node.url}: ${text.slice(0, 200)}`);
    }
    if (answer.results.some(({ error }) => error && error.status >= 500)) this.nodes.leave(node);
    return answer as T;
  }

  #exchange(node: Node, request: Request, timeoutMs: number): Promise<Exchange> {
    const body = request.lines ?? (typeof request.body === 'string' ? request.body : request.body && JSON.stringify(request.body));
    // A new object each time, because a dispatcher or a replacement of fetch may add to it, for example the Host of this node.
    const headers: Record<string, string> = {
      'User-Agent': 'node', // the same as fetch, because some firewalls refuse a request without one
      'Content-Type': request.lines ? JSON_LINES : 'application/json',
    };
    const authorization = this.#authorization();
    this.#lastAuthorization = authorization;
    if (authorization) headers.Authorization = authorization;
    if (request.onFirstLine) headers.Accept = `${JSON_LINES}, application/json`;
    if (request.attempt) headers['Millrace-Attempt'] = request.attempt;
    if (request.handler) headers['Millrace-Handler'] = request.handler;
    const path = node.prefix + target(request);
    const dispatcher = this.#https && isHttps(node.origin) ? this.#https : undefined;
    const { promise: ended, resolve } = Promise.withResolvers<Exchange>();
    const exchange = new Exchange(() => {
      this.nodes.ended(exchange, node);
      resolve(exchange);
    }, request);
    this.nodes.watch(exchange, node, timeoutMs, body?.length ?? 0);
    exchange.start({ origin: node.origin, path, method: request.method, headers, body, headersTimeout: 0, bodyTimeout: 0 }, this.#fetch, dispatcher);
    return abortable(ended, request.signal, () => exchange.cancel('aborted'));
  }
}
