// Requests to the broker's HTTP API.

// Problem is an error response. Status 0 means that the broker did not answer.
export class Problem extends Error {
  constructor({ status, code, detail, hint, setting }) {
    super(hint && status !== 401 ? `${detail} (${hint})` : detail);
    Object.assign(this, { status, code, setting });
  }
}

// path is a template tag that encodes each value as one path segment.
export const path = (parts, ...values) => String.raw(parts, ...values.map(encodeURIComponent));

// withQuery appends the parameters that have a value. An array repeats its parameter.
export function withQuery(target, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, value]) => [value].flat().map(v => [name, v]));
  const text = String(new URLSearchParams(pairs.filter(([, v]) => v !== undefined && v !== null && v !== '')));
  return text ? `${target}?${text}` : target;
}

// A browser resolves the segments . and .. even if they are escaped. The broker removes this mark from such a name.
const markDots = target => target.replace(/\/\.\.?(?=\/|$)/g, '$&%7F');

// The URL is relative, so that the console works under a proxy's path prefix.
export const apiURL = (target, query) => withQuery(`v1${markDots(target)}`, query);

async function request(method, target, { query, body, type = 'application/json', signal, changes = method !== 'GET' } = {}) {
  // X-Requested-With proves the origin where a proxy removes the port from Host.
  const headers = { 'X-Requested-With': 'millrace-console', ...(body !== undefined && { 'Content-Type': type }) };
  let response, text;
  try {
    response = await fetch(apiURL(target, query), { method, signal, body, headers });
    text = await response.text();
  } catch (error) {
    signal?.throwIfAborted();
    dispatchEvent(new CustomEvent('broker-reachable', { detail: false }));
    throw new Problem({ status: 0, detail: !changes ? 'The broker does not answer.' : 'The broker did not answer. The change may or may not have been made.' });
  }
  dispatchEvent(new CustomEvent('broker-reachable', { detail: true }));
  if (response.ok) return { text, headers: response.headers };
  if (response.status === 401 && target !== '/login') dispatchEvent(new Event('login-required'));
  const described = response.headers.get('Content-Type')?.includes('json');
  const doubt = changes && response.status >= 500 ? '. The change may or may not have been made.' : ''; // a proxy's answer
  throw new Problem(described ? JSON.parse(text) : { status: response.status, detail: `HTTP status ${response.status}${doubt}` });
}

const decoded = ({ text }) => (text ? JSON.parse(text) : null);

export const get = (target, query, signal) => request('GET', target, { query, signal }).then(decoded);

export const send = (method, target, body, { changes = !body?.preview, signal } = {}) =>
  request(method, target, { body: body && JSON.stringify(body), changes, signal }).then(decoded);

// bound returns a send that affects only what exists now. Call it before reading what the user is asked to confirm.
export async function bound(operation, topic, name) {
  const { binding } = await get('/binding', { operation, topic, name });
  return (method, target, body, query) => send(method, withQuery(target, { ...query, binding }), body);
}

// boundAt is bound for the path of a topic or a queue.
export function boundAt(operation, target) {
  const [, , topic, , queue] = target.split('/').map(decodeURIComponent);
  return bound(operation, topic, queue);
}

export const publish = (topic, query, body) =>
  request('POST', path`/topics/${topic}/messages`, { query, body, type: 'application/octet-stream' }).then(decoded);

// publishLine publishes one message in the form of asLine, and returns its position.
export async function publishLine(topic, line) {
  const { results: [result] } = await request('POST', path`/topics/${topic}/batch`, { body: JSON.stringify(line), type: 'application/x-ndjson' }).then(decoded);
  if (!result.ok) throw new Problem(result.error);
  return result;
}

export async function readMessages(topic, query, signal) {
  const { text, headers } = await request('GET', path`/topics/${topic}/messages`, { query, signal });
  const messages = text.split('\n').filter(Boolean).map(line => JSON.parse(line));
  return { messages, cursor: headers.get('Millrace-Cursor'), more: headers.get('Millrace-More') === 'true' };
}

const maxPages = 20;

// getAll joins the pages of a list. complete is false if it stopped at maxPages.
export async function getAll(target, field, signal, query) {
  const items = [], unavailable = [];
  let after;
  for (let n = 0; n < maxPages; n++) {
    const page = await get(target, { ...query, limit: 1000, after }, signal);
    items.push(...page[field]);
    unavailable.push(...page.unavailable ?? []);
    if (!(after = page.next)) break;
  }
  return { items, unavailable, complete: !after };
}
