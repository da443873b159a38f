// The delayed messages of a topic or a queue.
import { bound, path, send } from '../api.js';
import { actions, ask, button, card, facts, h, note, notify, table } from '../dom.js';
import { bytes, count, duration, plural, relative, time } from '../format.js';
import { headerField, keyColumn, searchContinues } from '../headers.js';
import { content, outcomeCell, preview, traceLink } from '../message.js';
import { atLeast, omitted, orUnknown } from '../partial.js';
import { jobQuery, queuePath } from '../queue.js';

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

// confirmChange shows a delayed message with the effect of an action. submit resolves to whether it was still waiting.
async function confirmChange(view, m, { confirm, effect, past, submit }) {
  const result = await ask({
    title: confirm, confirm, danger: true,
    body: [note([`${plural(m.messages, 'message')} with key `, preview(m, 'key'), `, due ${time(m.due)}, ${effect}.`], 'warn'),
      facts([[m.messages > 1 ? 'First value' : 'Value', preview(m, 'value')]])],
    submit,
  });
  if (!result) return;
  notify(result.done ? `The message was ${past}.` : 'The message was no longer waiting.', result.done ? 'good' : 'warn');
  view.refresh();
}

const ticketPath = (topic, m) => path`/topics/${topic}/delayed/${m.partition}/${m.ticket}`;

const deliverNow = (view, topic, m) => confirmChange(view, m, {
  confirm: 'Deliver now', effect: "will be delivered now, to all of the topic's queues and readers", past: 'delivered',
  submit: () => send('POST', `${ticketPath(topic, m)}/deliver`),
});

async function cancelForAll(view, topic, m) {
  const sendBound = await bound('cancelDelayed', topic);
  await confirmChange(view, m, {
    confirm: 'Cancel the message', effect: "will never be delivered, to any of the topic's queues and readers", past: 'cancelled',
    submit: () => sendBound('DELETE', ticketPath(topic, m)),
  });
}

async function cancelInQueue(view, topic, queue, m) {
  const target = `${queuePath({ topic, queue })}/job`;
  const job = await view.get(target, { partition: m.partition, ticket: m.ticket });
  await confirmChange(view, m, {
    confirm: 'Cancel the job', effect: `will not run in ${queue}. Other queues and readers are not affected`, past: `cancelled in ${queue}`,
    submit: async () => ({ done: (await send('POST', `${target}/cancel`, jobQuery(job))).state === 'cancelled' }),
  });
}

// delayedList shows the delayed messages of a topic, or those that one of its queues will get.
export function delayedList(view, topic, lacks, queue) {
  const target = path`/topics/${topic}/delayed`;
  const denied = lacks('topic', 'write');
  // A ticket that several messages share names no single job.
  const cancelButton = m => (queue && m.messages === 1
    ? button('Cancel', () => cancelInQueue(view, topic, queue, m), { kind: 'danger', denied: lacks('group', 'delete') })
    : button('Cancel for all', () => cancelForAll(view, topic, m), { kind: 'danger', denied }));
  const columns = [['Due', m => [relative(m.due), ' ', h('div.muted', {}, time(m.due))], 'brief.wrap'],
    ['Ticket', m => traceLink(`${topic}/${m.partition}#${m.ticket}`)], keyColumn(view),
    ['Value', m => outcomeCell(m, m.messages > 1 && `first of ${count(m.messages)}: `), 'wide'],
    ['', m => actions(button('Deliver now', () => deliverNow(view, topic, m), { denied }), cancelButton(m))]];
  const { match, after } = view.query;
  const load = async () => ({
    totals: await view.get(target, { limit: 1, partial: true }),
    ...(await view.get(`${target}/messages`, { queue, match, after, limit: 50, partial: true })),
  });
  const detail = m => content(m, [['Size', bytes(m.bytes)], ['Incomplete', m.truncated && 'Only the start of the message is shown.']]);
  const list = view.live(10, load, ({ totals, messages, next }) => [
    omitted(totals),
    totals.waiting > 0 && card(`${atLeast(totals.unavailable, count(totals.waiting))} waiting, ${bytes(totals.bytes)}${queue ? ', in the whole topic' : ''}`, dueAxis(totals.histogram), h('span', {}, 'Next due ', relative(totals.next_due))),
    card('Delayed messages', table(columns, messages, next ? searchContinues : orUnknown(totals, match ? 'No message matches.' : 'No message is waiting.'), detail), view.pager(next)),
  ]);
  return [view.filters('Search', headerField(view)), list];
}
