// The timeline of a message.
import { path, readMessages, withQuery } from '../api.js';
import { button, card, empty, field, h, heading, link, mono, muted, note } from '../dom.js';
import { address, duration, time } from '../format.js';
import { content, traceLink } from '../message.js';
import { omitted, orUnknown } from '../partial.js';
import { jobHref } from '../queue.js';
import { resendButton } from '../resend.js';
import { moveLetters } from './dead-letters.js';
import { statusCard } from './job.js';

// Each event has a label, a tone, and the meaning of its field until.
const events = {
  PUBLISHED: ['Published', 'accent'], REPLICATED: ['Replicated', 'accent'], SCHEDULED: ['Scheduled', 'violet', 'due'], MOVED: ['Rescheduled', 'violet', 'due'],
  CANCELLED: ['Cancelled', 'bad'], FIRED: ['Due', 'accent'], DELIVERED: ['Delivered', 'violet', 'lease until'], EXTENDED: ['Lease extended', '', 'until'],
  RELEASED: ['Released'], NACKED: ['Failed', 'warn', 'next attempt'], LEASE_LOST: ['Lease lost', 'warn', 'next attempt'], ACKED: ['Acked', 'good'],
  DYING: ['Given up', 'bad'], DEAD: ['Dead-lettered', 'bad'], EXPIRED: ['Expired', 'bad'], REDRIVEN: ['Redriven', 'good'], RETAINED: ['Retained', '', 'until'],
  SNOOZED: ['Snoozed', 'violet', 'until'], FILTERED: ['Filtered'],
};

const fates = { redriven: ['Redriven', 'good'], dropped: ['Dead letter dropped', ''], settled: ['Dead letter settled', ''] };

// fate is the entry for what has become of a dead letter.
function fate({ state, at, copy }) {
  const [label, tone] = fates[state];
  return h(`li.${tone}`, {}, h('div', {}, h('b', {}, label), copy && [' as ', traceLink(copy)]), h('div', {}, muted(time(at))));
}

// reason is the text of an event, in which the address of a step's parent is a link.
function reason({ reason: text, parent }) {
  if (!parent) return mono(text);
  const at = text.lastIndexOf(parent);
  return mono([text.slice(0, at), traceLink(parent), text.slice(at + parent.length)]);
}

function timeline(topic, list) {
  const start = new Date(list.find(e => e.at)?.at);
  return h('ol.timeline', {}, list.map(e => {
    const superseded = e.event === 'EXPIRED' && e.reason?.startsWith('superseded by ');
    const [label = e.event, tone = '', until = 'until'] = superseded ? ['Superseded'] : events[e.event] ?? [];
    const elapsed = (new Date(e.at) - start) / 1000;
    const when = [e.at && time(e.at), elapsed > 0 && `+${duration(elapsed)}`, e.actor, e.until && `${until} ${time(e.until)}`];
    return [h(`li.${tone}`, {},
      h('div', {}, h('b', {}, label), e.queue && [' in ', link(path`/topics/${topic}/queues/${e.queue}`, e.queue)], e.attempt && `, attempt ${e.attempt}`),
      h('div', {}, muted(when.filter(Boolean).join(' · '))), e.reason && reason(e)), fates[e.letter?.state] && fate(e.letter)];
  }));
}

async function result(view) {
  const { topic, offset, ticket, key, header, id } = view.query;
  const partition = view.query.partition ?? (offset || ticket ? 0 : undefined);
  const lacks = await view.rights({ topic });
  const messageAt = async () => (await readMessages(topic, { partition, from: offset, to: Number(offset) + 1, limit: 1 }, view.signal)).messages[0];
  const trace = view.live(offset || ticket ? 5 : 0, () => view.get(path`/topics/${topic}/trace`, { partition, offset, ticket, key, header, id, partial: true }), ({ jobs = [], events, truncated, unavailable, stopped_at: stoppedAt }) => {
    const byMessage = Map.groupBy(events, e => (ticket || offset ? 0 : `${e.partition}@${e.offset}#${e.ticket}`));
    const cards = [...byMessage.values()].map(list => {
      const placed = list.findLast(e => e.offset !== undefined);
      const name = placed && address({ topic, ...placed });
      const dead = list.some(e => e.event === 'DEAD' && !fates[e.letter?.state]);
      const [first] = list;
      return card(placed ? traceLink(name) : link(withQuery('/trace', { topic, partition: first.partition, ticket: first.ticket }), `Delayed message ${topic}/${first.partition}#${first.ticket}`), timeline(topic, list),
        dead && button('Redrive', () => moveLetters(view, topic, 'redrive', { letters: [name] }), { kind: 'primary', denied: lacks('topic', 'write') }));
    });
    const hasParent = events.some(e => e.parent);
    const statuses = jobs.map(job => statusCard(view, job, (job.continued || hasParent) && link(jobHref(job), 'Show the flow')));
    const hidden = stoppedAt && note(`An open transaction at ${stoppedAt} hides the messages in and behind it.`, 'warn');
    return [omitted({ unavailable }), hidden, statuses, truncated && note('There are more events than are shown. Narrow the search.', 'warn'), cards.length > 0 ? cards : card('', empty(orUnknown({ unavailable }, 'No such message was found.')))];
  });
  if (!offset) return trace;
  return h('div.columns', {}, trace,
    view.live(0, async () => (await messageAt()) ?? null, m => m && card('Message', h('div.pad', {}, content(m, [['Topic', link(path`/topics/${topic}`, topic)]], resendButton(view, m, lacks)))), { fixed: true }));
}

export async function tracePage(view) {
  const { topic, partition, offset, ticket, key, header, id, text } = view.query;
  return [
    heading('Trace'),
    text && h('p', {}, muted('Your search was read as an address. '), link(withQuery('/search', { text }), 'Search for the key ', mono(text))),
    view.filters('Trace', field('Topic', 'topic', { value: topic, required: true }), field('Partition', 'partition', { value: partition, type: 'number', min: 0 }),
      field('Offset', 'offset', { value: offset, type: 'number', min: 0 }), ticket && field('or ticket', 'ticket', { value: ticket, type: 'number' }),
      field('or key', 'key', { value: key }), field('or header', 'header', { value: header, placeholder: 'name:value or name=value' }),
      field('or message, task or result ID', 'id', { value: id })),
    topic && (offset || ticket || key || header || id) ? await result(view) : card('', empty('Name a message by its offset, key, ID or a header to see what happened to it.')),
  ];
}
