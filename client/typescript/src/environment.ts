// A client's login and TLS settings, from the variables that the command line reads.
import { readFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { performance } from 'node:perf_hooks';
import { createSecureContext, getCACertificates, type SecureContextOptions } from 'node:tls';

/** Returns the present value of the header. */
export type Authorization = () => string | undefined;

const MAX_SECRET_BYTES = 4096;
const REREAD_AFTER_MS = 1000;

function bearerHeader(token: string): string {
  if (/[^!-~]/.test(token.trim())) throw new TypeError('the token must be one word of ASCII');
  return `Bearer ${token.trim()}`;
}

export function bearer(token?: string): Authorization {
  const header = token ? bearerHeader(token) : undefined;
  return () => header;
}

export function loginFromFile(): Authorization {
  const { MILLRACE_TOKEN_FILE: tokenFile, MILLRACE_USER: user, MILLRACE_PASSWORD_FILE: passwordFile } = process.env;
  if (tokenFile) return secretFile('MILLRACE_TOKEN_FILE', tokenFile, bearerHeader);
  if (!user || !passwordFile) return bearer();
  return secretFile('MILLRACE_PASSWORD_FILE', passwordFile, password => `Basic ${Buffer.from(`${user}:${password}`).toString('base64')}`);
}

export function warnOfUnusedLogin(warn: (message: string) => void): void {
  for (const variable of ['MILLRACE_TOKEN_FILE', 'MILLRACE_PASSWORD_FILE']) {
    if (process.env[variable]) warn(`millrace: ${variable} is ignored because of the option fetch; pass the option token`);
  }
}

/** Anyone who sees a token or a password can use it. */
export function refuseClearText(urls: readonly string[]): void {
  const exposed = urls.find(url => !isPrivate(url));
  if (!exposed || process.env.MILLRACE_INSECURE_LOGIN === 'on') return;
  throw new TypeError(
    `a token or password would reach ${new URL(exposed).hostname} in clear text: use https://, ` +
      'or set MILLRACE_INSECURE_LOGIN=on if a service mesh encrypts the connection',
  );
}

function isPrivate(url: string): boolean {
  const { protocol, hostname } = new URL(url);
  return protocol === 'https:' || /^(localhost|\[::1\]|127(\.\d+){3})$/.test(hostname);
}

/** Follows the file, so that a secret can be renewed. */
function secretFile(variable: string, path: string, toHeader: (secret: string) => string): Authorization {
  const absolute = resolve(path);
  const read = (): string => toHeader(readSecret(absolute));
  let header = blaming(variable, read);
  let readAt = performance.now();
  return () => {
    if (performance.now() < readAt + REREAD_AFTER_MS) return header;
    readAt = performance.now();
    try {
      header = read();
    } catch {
      // The file may be in the middle of its replacement.
    }
    return header;
  };
}

function readSecret(path: string): string {
  const bytes = readFileSync(path);
  if (bytes.length > MAX_SECRET_BYTES) throw new Error(`${path} has more than ${MAX_SECRET_BYTES} bytes`);
  const [line = ''] = decode(bytes).split(/[\r\n]/);
  if (!line.trim()) throw new Error(`${path} has an empty first line`);
  return line;
}

/** Reads UTF-8, or UTF-16 with a byte order mark. TextDecoder drops the mark. */
function decode(bytes: Buffer): string {
  const encodings: Record<string, string> = { fffe: 'utf-16le', feff: 'utf-16be' };
  return new TextDecoder(encodings[bytes.toString('hex', 0, 2)] ?? 'utf-8').decode(bytes);
}

function blaming<T>(variable: string, load: () => T): T {
  try {
    return load();
  } catch (cause) {
    throw new TypeError(`${variable}: ${(cause as Error).message}`, { cause });
  }
}

/** Returns nothing if Node's defaults apply. */
export function tlsFromEnvironment(): SecureContextOptions | undefined {
  const { MILLRACE_TLS_CA: authority, MILLRACE_CLIENT_CERT: certificate, MILLRACE_CLIENT_KEY: key } = process.env;
  if (Boolean(certificate) !== Boolean(key)) throw new TypeError('MILLRACE_CLIENT_CERT and MILLRACE_CLIENT_KEY must be set together');
  const ca = authority && authority !== 'system' ? blaming('MILLRACE_TLS_CA', () => authoritiesWith(authority)) : undefined;
  if (!certificate || !key) return ca && { ca };
  return blaming('MILLRACE_CLIENT_CERT', () => {
    const pair = { cert: readFileSync(certificate, 'latin1'), key: readFileSync(key, 'latin1') };
    createSecureContext(pair); // checks them
    return { ca, ...pair };
  });
}

/** The authority is trusted besides Node's, which a load balancer's certificate may need. */
function authoritiesWith(path: string): string[] {
  const pem = decode(readFileSync(path));
  if (!pem.includes('-----BEGIN CERTIFICATE-----')) throw new Error(`no certificate in ${path}`);
  // With --use-openssl-ca, the default list has no public authorities.
  return [...new Set([pem, ...getCACertificates('bundled'), ...getCACertificates('default')])];
}
