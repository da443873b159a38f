// The key, value and headers of a message, as text, JSON or hex.
import { withQuery } from './api.js';
import { actions, badge, copyButton, facts, fill, h, link, muted } from './dom.js';
import { bytes, parseAddress } from './format.js';

const maxShownBytes = 256 << 10;

function bytesOf(object, name) {
  const base64 = object[`${name}_base64`];
  if (base64 !== undefined) return Uint8Array.from(atob(base64), c => c.charCodeAt(0));
  return typeof object[name] === 'string' ? new TextEncoder().encode(object[name]) : undefined;
}

const hex = data => Array.from(data, b => b.toString(16).padStart(2, '0')).join(' ');

const keyEnd = 6; // characters

// keyText shows a key. A long one is cut before its end, because keys often differ only there.
function keyText(key, limit) {
  const characters = Array.from(key);
  const end = characters.length > 2 * keyEnd ? characters.splice(-keyEnd) : [];
  const isCut = characters.length + end.length > limit;
  const start = characters.slice(0, limit - end.length).join('');
  return h('span.mono.key', { title: key }, h('span', {}, start, isCut && '…'), end.join(''));
}

// preview shows a key, or the start of a value. Bytes that are not UTF-8 are shown in hex.
export function preview(object, name, limit = 200) {
  const shown = (text, isCut) => h(`span.mono.${name}`, {}, h('span', {}, text, isCut && '…'));
  const text = object[name];
  if (text === '') return muted('empty');
  if (typeof text === 'string') return name === 'key' ? keyText(text, limit) : shown(text.slice(0, limit), text.length > limit);
  const data = bytesOf(object, name);
  const most = Math.floor(limit / 3);
  if (data) return [badge('binary'), ' ', shown(hex(data.subarray(0, most)), data.length > most)];
  return muted(name === 'value' && object.value === null ? 'tombstone' : '–');
}

export const laneBadge = lane => lane && badge(lane, { critical: 'bad', high: 'warn' }[lane]);

// addressText shows an address or a ticket. In a narrow cell the topic is cut, and never the position.
export function addressText(address) {
  const at = address.indexOf('/');
  return h('span.address', { title: address }, h('span', {}, address.slice(0, at)), address.slice(at));
}

export const traceLink = (address, text) =>
  (parseAddress(address) ? link(withQuery('/trace', parseAddress(address)), text ?? addressText(address)) : text ?? address);

// errorLine is the line that the broker has found meaningful in the error of a job or a dead letter.
export const errorLine = m => m.error_summary ?? m.error;

// outcomeCell shows an error or a result above the start of the message's value.
export const outcomeCell = (m, outcome) =>
  [outcome && h('div.outcome', {}, outcome), h('div.line', {}, laneBadge(m.lane), ' ', preview(m, 'value'))];

export const errorText = m => m.error && h('span.mono.error', { title: m.error }, errorLine(m));

function hexDump(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = data.subarray(at, at + 16);
    const text = Array.from(row, b => (b >= 32 && b < 127 ? String.fromCharCode(b) : '.')).join('');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${hex(row).padEnd(47)}  ${text}`);
  }
  return lines.join('\n');
}

function isJSON(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

// indentJSON works on the tokens of valid JSON, because parsing would round numbers beyond 2^53 and drop repeated keys.
function indentJSON(text) {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g);
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, 32))}`;
  return [...tokens.entries()].map(([i, token]) => {
    if (token === '{' || token === '[') return depth++, token + newline();
    if (token === '}' || token === ']') return depth--, newline() + token;
    if (token === ',') return token + newline();
    if (token === ':') return ': ';
    return h(`span.${tokens[i + 1] === ':' ? 'accent' : token[0] === '"' ? 'good' : 'violet'}`, {}, token);
  });
}

// valueViewer shows a value in the format that the user chooses.
export function valueViewer(m) {
  const data = bytesOf(m, 'value');
  if (!data) return muted(m.value === null ? 'This message is a tombstone: it has no value.' : 'The message cannot be read.');
  const shown = data.subarray(0, maxShownBytes);
  const formats = {
    JSON: data.length <= maxShownBytes / 4 && m.value !== undefined && isJSON(m.value) && (() => indentJSON(m.value)),
    Text: () => new TextDecoder('utf-8', { ignoreBOM: true }).decode(shown),
    Hex: () => hexDump(shown),
  };
  const output = h('pre', { tabindex: 0 });
  const show = name => {
    buttons.forEach(b => b.setAttribute('aria-pressed', String(b.textContent === name)));
    fill(output, formats[name]());
  };
  const buttons = Object.keys(formats).map(name => h('button.small', { type: 'button', disabled: !formats[name], onclick: () => show(name) }, name));
  show(formats.JSON ? 'JSON' : m.value === undefined ? 'Hex' : 'Text');
  const size = bytes(data.length) + (shown.length < data.length ? `, of which the first ${bytes(shown.length)} are shown` : '');
  return [actions(buttons, muted(size)), output];
}

export const ownHeaders = m => m.headers ?? [];

// isReadable is false for a message that is damaged, gone, or shown only in part.
export const isReadable = m => m.headers !== undefined && !m.truncated;

// asLine returns a message as the object that the API's batches and millrace produce take. Binary fields stay in base64.
export function asLine(m) {
  const { key, key_base64, value, value_base64, lane } = m;
  return { key, key_base64, value, value_base64, headers: ownHeaders(m), lane };
}

// content shows a whole message after the [label, value] entries that the page adds, and with the page's buttons.
export function content(m, entries = [], ...buttons) {
  const headers = ownHeaders(m);
  return h('div.content', {},
    isReadable(m) && actions(typeof m.value === 'string' && copyButton('Copy value', () => m.value), copyButton('Copy as JSON', () => JSON.stringify(asLine(m))), buttons),
    facts([...entries, ['Key', preview(m, 'key', 4096)], ['Priority', laneBadge(m.lane)]]),
    headers.length > 0 && [h('h3', {}, 'Headers'), facts(headers.map(header => [preview(header, 'name'), preview(header, 'value', 4096)]))],
    h('h3', {}, 'Value'), valueViewer(m));
}
