// The delayed messages of a topic.
import { path, send, withQuery } from '../api.js';
import { actions, ask, button, card, h, link, note, notify, table } from '../dom.js';
import { bytes, count, duration, plural, relative, time } from '../format.js';
import { laneBadge, preview } from '../message.js';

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
    const result = await ask({
      title: confirm, confirm, danger: true,
      body: note([`${plural(m.messages, 'message')} with key `, preview(m, 'key'), `, due ${time(m.due)}, ${effect}.`], 'warn'),
      submit: () => send(method, `${target}/${m.partition}/${m.ticket}${suffix}`),
    });
    if (!result) return;
    notify(result.done ? (method === 'DELETE' ? 'The message was cancelled.' : 'The message was delivered.') : 'The message was no longer waiting.', result.done ? 'good' : 'warn');
    view.refresh();
  };
  const denied = lacks('topic', 'write');
  const columns = [['Due', m => time(m.due)], ['', m => relative(m.due)], ['Partition', m => m.partition, 'number'],
    ['Ticket', m => link(withQuery('/trace', { topic, partition: m.partition, ticket: m.ticket }), m.ticket), 'number'],
    ['Key', m => [laneBadge(m.lane), ' ', preview(m, 'key')], 'wide'], ['Messages', m => count(m.messages), 'number'],
    ['', m => actions(button('Deliver now', () => change(m, 'Deliver now', 'will be delivered now', 'POST', '/deliver'), { denied }),
      button('Cancel', () => change(m, 'Cancel the message', 'will never be delivered', 'DELETE'), { kind: 'danger', denied }))]];
  return view.live(5, () => view.get(target, { after: view.query.after, limit: 50 }), list => [
    list.waiting > 0 && card(`${count(list.waiting)} waiting, ${bytes(list.bytes)}`, dueAxis(list.histogram), `Next due ${relative(list.next_due)}`),
    card('Delayed messages', table(columns, list.delayed, 'No message is waiting.'), view.pager(list.next)),
  ]);
}
