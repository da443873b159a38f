// Requests through node:https. Node's fetch cannot be given an authority or a client certificate without another package.
import type { IncomingMessage } from 'node:http';
import { Agent, request as httpsRequest } from 'node:https';
import { createSecureContext, type SecureContextOptions } from 'node:tls';

import type { Dispatcher, Exchange, Outgoing } from './exchange.js';

/** Limits a handshake, and the time for which a connection stays idle. */
const TIMEOUT_MS = 10_000;

export class HttpsDispatcher implements Dispatcher {
  readonly #agent: Agent;

  constructor(tls: SecureContextOptions) {
    this.#agent = new Agent({ secureContext: createSecureContext(tls), keepAlive: true, timeout: TIMEOUT_MS });
  }

  dispatch({ origin, path, method, headers, body }: Outgoing, handler: Exchange): void {
    const request = httpsRequest(origin, { path, method, headers, agent: this.#agent });
    // Nothing is written before the handshake has succeeded, so that a request which fails earlier is known to be unsent.
    const write = (): void => {
      handler.onConnect(reason => request.destroy(reason));
      if (!request.destroyed) request.end(body);
    };
    request.once('socket', socket => {
      if (request.reusedSocket) write();
      else socket.once('secureConnect', write);
    });
    request.on('timeout', () => {
      if (!handler.sent) request.destroy(new Error('timed out before secure TLS connection was established'));
    });
    request.on('error', error => handler.onError(error));
    request.once('response', response => read(response, handler));
  }
}

function read(response: IncomingMessage, handler: Exchange): void {
  handler.onHeaders(response.statusCode ?? 0, response.rawHeaders);
  response.on('data', (chunk: Buffer) => {
    try {
      handler.onData(chunk);
    } catch (error) {
      response.destroy(error as Error);
    }
  });
  response.on('error', error => handler.onError(error));
  response.once('end', () => handler.onComplete());
}
