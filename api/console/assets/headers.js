// The headers of messages in lists, and the search by header.
import { field, h, link, muted } from './dom.js';
import { ownHeaders, preview } from './message.js';

const columnWidth = 22; // characters
const maxFilterBytes = 16384;

// These say little about what a message is, so a list shows them last.
const plumbing = /^(x-(?!job-type$|cron-name$)|traceparent$|tracestate$|baggage$|content-type$|aws\.)/i;

// matchFor returns the filter that selects a header's value, or undefined if a filter cannot spell it.
function matchFor({ name, value }) {
  const spellable = text => Boolean(text) && !/\p{Cc}/u.test(text);
  const escaped = text => text.replace(/[,*=\\ '"`|()[\]{}^?>#+%$]/g, '\\$&');
  const endsLikeOperator = /[!<>~^]$/.test(name); // the broker refuses a filter such as a!=b
  if (!spellable(name) || !spellable(value) || endsLikeOperator) return undefined;
  const match = `${escaped(name)}=${escaped(value)}`;
  return new TextEncoder().encode(match).length <= maxFilterBytes ? match : undefined;
}

function chip(view, header) {
  const text = [muted([preview(header, 'name', 30), '=']), preview(header, 'value', 60)];
  const match = matchFor(header);
  return h('span.chip', { title: match && `Show only ${match}` }, match ? link(view.href({ match, after: undefined }), text) : text);
}

// fitting returns the headers that a list has room for, and at least one. The header that is searched for comes first.
function fitting(headers, match = '') {
  const rank = ({ name }) => (match.startsWith(`${name}=`) ? 0 : plumbing.test(name) ? 2 : 1);
  let width = 0;
  return headers.toSorted((a, b) => rank(a) - rank(b)).filter(({ name = '', value = '' }, i) => {
    width += `${name}=${value} `.length;
    return i === 0 || width <= columnWidth;
  });
}

// headerColumn shows the first headers of each message. Each links to the same list, filtered by it.
export const headerColumn = view => ['Headers', m => {
  const headers = ownHeaders(m);
  const shown = fitting(headers, view.query.match);
  return [shown.map(header => chip(view, header)), headers.length > shown.length && muted(`+${headers.length - shown.length}`)];
}, 'headers'];

// headerColumns has that column, unless no message has a header.
export const headerColumns = (view, messages) => (messages.some(m => ownHeaders(m).length > 0) ? [headerColumn(view)] : []);

// keyColumn shows each message's key above its first headers, which leaves more of a row to its error and value.
export function keyColumn(view) {
  const [, headersOf] = headerColumn(view);
  return ['Key', m => [h('div.line', {}, preview(m, 'key')), h('div.line', {}, headersOf(m))], 'keyed'];
}

export const headerField = view => field('Header', 'match', { value: view.query.match, placeholder: 'type=order.*' });

// searchContinues is the text of an empty page that has a next one.
export const searchContinues = 'No match in this part. The next page continues the search.';
