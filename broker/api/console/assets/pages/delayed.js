// The delayed messages of a topic.
import { bound, path, send } from '../api.js';
import { actions, ask, button, card, h, note, notify, table } from '../dom.js';
import { bytes, count, duration, plural, relative, time } from '../format.js';
import { headerField, keyColumn, searchContinues } from '../headers.js';
import { content, outcomeCell, preview, traceLink } from '../message.js';
import { atLeast, omitted, orUnknown } from '../partial.js';

const spanName = seconds => (seconds === undefined ? 'later' : seconds === 0 ? 'due now' : `within ${duration(seconds)}`);

// dueAxis shows how many messages are due in each span of time from now.
function dueAxis(histogram) {
  const most = Math.max(1, ...histogram.map(b => b.count));
  return h('div.bars', {}, histogram.map(bucket => {
    const bar = h('i');
    bar.style.height = `${Math.ceil((90 * bucket.count) / most)}px`;
    return h('div', {}, count(bucket.count), bar, h('small', {}, spanName(bucket.within_seconds)));
  }));
}

export function delayedList(view, topic, lacks) {
  const target = path`/topics/${topic}/delayed`;
  const change = async (m, confirm, effect, method, suffix = '') => {
    const sendBound = method === 'DELETE' ? await bound('cancelDelayed', topic) : send;
    const result = await ask({
      title: confirm, confirm, danger: true,
      body: note([`${plural(m.messages, 'message')} with key `, preview(m, 'key'), `, due ${time(m.due)}, ${effect}.`], 'warn'),
      submit: () => sendBound(method, `${target}/${m.partition}/${m.ticket}${suffix}`),
    });
    if (!result) return;
    notify(result.done ? (method === 'DELETE' ? 'The message was cancelled.' : 'The message was delivered.') : 'The message was no longer waiting.', result.done ? 'good' : 'warn');
    view.refresh();
  };
  const denied = lacks('topic', 'write');
  const columns = [['Due', m => [relative(m.due), ' ', h('div.muted', {}, time(m.due))], 'brief.wrap'],
    ['Ticket', m => traceLink(`${topic}/${m.partition}#${m.ticket}`)], keyColumn(view),
    ['Value', m => outcomeCell(m, m.messages > 1 && `first of ${count(m.messages)}: `), 'wide'],
    ['', m => actions(button('Deliver now', () => change(m, 'Deliver now', 'will be delivered now', 'POST', '/deliver'), { denied }),
      button('Cancel', () => change(m, 'Cancel the message', 'will never be delivered', 'DELETE'), { kind: 'danger', denied }))]];
  const { match, after } = view.query;
  const load = async () => ({
    totals: await view.get(target, { limit: 1, partial: true }),
    ...(await view.get(`${target}/messages`, { match, after, limit: 50, partial: true })),
  });
  const detail = m => content(m, [['Size', bytes(m.bytes)], ['Incomplete', m.truncated && 'Only the start of the message is shown.']]);
  const list = view.live(10, load, ({ totals, messages, next }) => [
    omitted(totals),
    totals.waiting > 0 && card(`${atLeast(totals.unavailable, count(totals.waiting))} waiting, ${bytes(totals.bytes)}`, dueAxis(totals.histogram), h('span', {}, 'Next due ', relative(totals.next_due))),
    card('Delayed messages', table(columns, messages, next ? searchContinues : orUnknown(totals, match ? 'No message matches.' : 'No message is waiting.'), detail), view.pager(next)),
  ]);
  return [view.filters('Search', headerField(view)), list];
}
