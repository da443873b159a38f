// One HTTP request and its response, through undici, which is part of Node.

export type Method = 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';

export interface Outgoing {
  origin: string;
  path: string;
  method: Method;
  headers: Record<string, string>;
  body?: string;
  /** 0 turns undici's timers off. They would discard an answer that arrived while the process was blocked. */
  headersTimeout: 0;
  bodyTimeout: 0;
}

/** Takes the lines of a response with status 200 as they arrive. They are then missing from its text. */
export interface LineReader {
  /** Gets every line. */
  onLine?: (line: string) => void;
  /** Gets the first line, if the response is JSON Lines. */
  onFirstLine?: (line: string) => void;
}

export const JSON_LINES = 'application/x-ndjson';

export interface Dispatcher {
  dispatch(request: Outgoing, handler: Exchange): unknown;
}

/**
 * Where copies of undici share the dispatcher of fetch. The number is the version of its interface. Every release of
 * the package undici sets version 1, which also keeps to HTTP/1.1.
 */
const DISPATCHER: unique symbol = Symbol.for('undici.globalDispatcher.1');
/** Unset if the program replaced fetch before it loaded this module. Only its source tells Node's own function apart. */
const builtInFetch = String(globalThis.fetch).includes('internal/deps/undici') ? globalThis.fetch : undefined;
const NEWLINE = 10;

export function usesBuiltInFetch(): boolean {
  return globalThis.fetch === builtInFetch;
}

/**
 * Returns the dispatcher below the global fetch, which is several times faster without fetch's streams. There is none
 * in Jest's sandbox or in other runtimes, and it is not used if the program has replaced fetch.
 */
function globalDispatcher(): Dispatcher | undefined {
  if (!usesBuiltInFetch()) return undefined;
  const shared = globalThis as { [DISPATCHER]?: Dispatcher };
  if (!shared[DISPATCHER]) new Headers(); // makes Node load undici
  return shared[DISPATCHER];
}

/** The error of the system that fetch has wrapped. It may come from another realm, where instanceof fails. */
function rootCause(error: unknown): NodeJS.ErrnoException {
  const outer = Object(error) as Error;
  const cause = Object(outer.cause ?? outer) as Error & { errors?: Error[] };
  return cause.errors?.[0] ?? cause; // one for each address of the host
}

function refusesTls({ code = '' }: NodeJS.ErrnoException): boolean {
  return /CERT|UNABLE_TO_VERIFY|SSL_WRONG_VERSION_NUMBER|SSL_PACKET_LENGTH_TOO_LONG/.test(code);
}

/** Whether a connection ended before its TLS handshake did, as it does when a broker has no time for it. */
export function handshakeUnanswered(error: unknown): boolean {
  const { code, message = '' } = Object(error) as Partial<NodeJS.ErrnoException>;
  return code === 'UND_ERR_CONNECT_TIMEOUT' || message.includes('before secure TLS connection was established');
}

/** Its methods that begin with "on" are undici's interface of a handler. */
export class Exchange {
  status = 0;
  text = '';
  /** Why there is no complete response. */
  failure?: Error;
  /** If false after the end, no byte of the request was written or will be. */
  sent = false;
  /** Counts the parts of the response that have arrived. */
  parts = 0;
  #headers: (Buffer | string)[] = [];
  #chunks: Uint8Array[] = [];
  #abort?: (reason: Error) => void;
  #ended = false;
  #awaitsFirstLine = false;

  constructor(private readonly onEnd: () => void, private readonly reader: LineReader) {}

  start(request: Outgoing, customFetch?: typeof fetch, own?: Dispatcher): void {
    try {
      const dispatcher = customFetch ? undefined : (own ?? globalDispatcher());
      if (dispatcher) dispatcher.dispatch(request, this);
      else void this.#fetch(request, customFetch ?? fetch);
    } catch (error) {
      this.onError(error);
    }
  }

  cancel(why: string): void {
    if (this.#ended) return;
    const reason = new Error(why);
    this.onError(reason);
    this.#abort?.(reason);
  }

  /** Whether the failure is one of the TLS configuration, which a retry does not cure. */
  get misconfigured(): boolean {
    return this.failure !== undefined && refusesTls(this.failure);
  }

  header(lowerCaseName: string): string {
    const at = this.#headers.findIndex((field, i) => i % 2 === 0 && field.toString().toLowerCase() === lowerCaseName);
    return at < 0 ? '' : String(this.#headers[at + 1]);
  }

  /** Called right before the request is written. */
  onConnect(abort: (reason: Error) => void): void {
    this.#abort = abort;
    if (this.failure) abort(this.failure);
    else this.sent = true;
  }

  onHeaders(status: number, headers: (Buffer | string)[]): boolean {
    this.status = status;
    this.#headers = headers;
    this.#awaitsFirstLine = this.reader.onFirstLine !== undefined && status === 200 && this.header('content-type').startsWith(JSON_LINES);
    this.parts++;
    return true;
  }

  onData(chunk: Uint8Array): boolean {
    this.parts++;
    this.#chunks.push(chunk);
    const { onLine, onFirstLine } = this.reader;
    if (onLine && this.status === 200) {
      for (const line of this.#takeText(bytes => bytes.lastIndexOf(NEWLINE) + 1).split('\n')) {
        if (line && !this.#ended) onLine(line);
      }
    } else if (this.#awaitsFirstLine && chunk.includes(NEWLINE) && !this.#ended) {
      this.#awaitsFirstLine = false;
      onFirstLine?.(this.#takeText(bytes => bytes.indexOf(NEWLINE) + 1));
    }
    return true;
  }

  onComplete(): void {
    if (this.#ended) return;
    this.text = Buffer.concat(this.#chunks).toString();
    this.#ended = true;
    this.onEnd();
  }

  onError(error: unknown): void {
    if (this.#ended) return;
    this.failure = rootCause(error);
    this.#ended = true;
    this.onEnd();
  }

  /** Removes the start of what has arrived, and returns it. */
  #takeText(lengthOf: (bytes: Buffer) => number): string {
    const bytes = Buffer.concat(this.#chunks);
    const length = lengthOf(bytes);
    this.#chunks = [bytes.subarray(length)];
    return bytes.toString('utf8', 0, length);
  }

  async #fetch({ origin, path, method, headers, body }: Outgoing, send: typeof fetch): Promise<void> {
    const controller = new AbortController();
    this.onConnect(reason => controller.abort(reason));
    try {
      const response = await send(new URL(origin + path), { method, headers, body, redirect: 'manual', signal: controller.signal });
      this.onHeaders(response.status, [...response.headers].flat());
      // Each chunk shows progress on a slow link. An empty response has no stream, nor have those of some mocks.
      if (response.body && Symbol.asyncIterator in (Object(response.body) as object)) {
        for await (const chunk of response.body) this.onData(chunk as Uint8Array);
      } else {
        this.onData(Buffer.from(await response.text()));
      }
      this.onComplete();
    } catch (error) {
      // fetch does not say whether it has written the request, but some errors can only come before that.
      const cause = rootCause(error);
      const connecting = cause.syscall === 'connect' || cause.syscall === 'getaddrinfo' || handshakeUnanswered(cause);
      if (connecting || refusesTls(cause)) this.sent = false;
      this.onError(error);
    }
  }
}
