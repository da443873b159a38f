// The messages of a topic: search, live tail and publishing.
import { apiURL, path, publish, readMessages } from '../api.js';
import { confirmNewTopic } from '../confirm.js';
import { actions, ask, badge, button, card, field, fill, link, muted, note, notify, stack, table, tableRow } from '../dom.js';
import { address, count, plural, time } from '../format.js';
import { headerColumn, headerColumns, headerField } from '../headers.js';
import { content, laneBadge, preview, traceLink } from '../message.js';
import { omitted, orUnknown, outageOf, unreadable } from '../partial.js';
import { resendButton } from '../resend.js';

const pageSize = 100;
const tailSize = 200;

const columnsWith = headers => [['Time', m => time(m.timestamp)], ['Partition', m => m.partition, 'number'], ['Offset', m => m.offset, 'number'],
  ['Key', m => preview(m, 'key', 40)], ...headers, ['Value', m => [laneBadge(m.lane), ' ', preview(m, 'value')], 'wide'], ['', m => traceLink(address(m), 'Trace')]];

const byTime = (a, b) => new Date(a.timestamp) - new Date(b.timestamp) || a.partition - b.partition || a.offset - b.offset;

// readEach reads the available partitions separately. Its cursor has one entry for each, separated by commas.
async function readEach(view, topic, { cursor, limit, ...query }) {
  const cursors = cursor?.includes(',') ? cursor.split(',') : [];
  const each = Math.ceil(limit / topic.partitions.length);
  const pages = await Promise.all(topic.partitions.map((p, partition) => (unreadable(p) ? { messages: [], cursor: cursors[partition] }
    : readMessages(topic.name, { ...query, partition, cursor: cursors[partition], limit: each }, view.signal))));
  return { messages: pages.flatMap(p => p.messages), cursor: pages.map(p => p.cursor).join(), more: pages.some(p => p.more), ...outageOf(topic) };
}

// heldBack says which partitions have messages that a list cannot show yet.
function heldBack(view, topic) {
  const { partition } = view.query;
  const load = () => view.get(path`/topics/${topic}/open-transactions`, { partial: true }).then(
    list => list.transactions.map(t => t.partition).filter(n => !partition || n === Number(partition)),
    () => []); // the list reports a failure
  return view.live(5, load, partitions => partitions.length > 0 && note([
    'An ', link(path`/topics/${topic}/transactions`, 'open transaction'),
    ` hides the messages in and behind it in partition ${partitions.join(', ')}.`], 'warn'), { fixed: true });
}

const messageCard = (view, title, messages, none, detail, links) =>
  card(title, table(columnsWith(headerColumns(view, messages)), messages, none, detail), links,
    link(view.href({ live: 1, after: undefined }), 'Live tail'));

function newestMessages(view, topic, detail) {
  const { partition, after } = view.query;
  const load = () => view.get(path`/topics/${topic}/newest`, { partition, after, limit: pageSize, partial: true });
  return view.live(after ? 0 : 5, load, ({ messages, next, ...outage }) => {
    const title = `${after ? '' : 'Newest '}${plural(messages.length, 'message')}`;
    const none = next ? 'This part of the topic has no messages. Older continues before it.'
      : orUnknown(outage, after ? 'There are no older messages.' : 'There are no messages.');
    const links = (next || after) && actions(
      after && link(view.href({ after: undefined }), '« Newest'),
      next && link(view.href({ after: next }), 'Older »'));
    return [omitted(outage), messageCard(view, title, messages, none, detail, links)];
  });
}

function foundMessages(view, topic, detail) {
  const { from, partition, key, contains, match, after } = view.query;
  const load = async () => {
    // A search needs no right to describe the topic.
    const facts = await view.get(path`/topics/${topic}`).catch(error => (error.status === 403 ? { partitions: [] } : Promise.reject(error)));
    const outage = outageOf(facts);
    if (partition && outage.unavailable?.[0].partitions.includes(Number(partition))) return { messages: [], ...outage };
    // A link, such as that of a group's commit, may name an offset that has been removed.
    const start = facts.partitions[partition]?.start;
    const removedBefore = /^\d+$/.test(from) && Number(from) < start ? start : undefined;
    const query = { from: removedBefore ? 'start' : from, key, contains, match, cursor: after, limit: pageSize };
    const separately = !partition && (outage.unavailable || after?.includes(','));
    return separately ? readEach(view, facts, query) : { ...await readMessages(topic, { ...query, partition }, view.signal), removedBefore };
  };
  return view.live(0, load, ({ messages, cursor, more, removedBefore, ...outage }) => {
    const none = more ? 'No match in this part of the topic. The next page continues the search.'
      : orUnknown(outage, 'No message matches.');
    const title = `${plural(messages.length, 'message')}${messages.length > 1 ? ', oldest first' : ''}`;
    const links = view.pager(more && cursor);
    const removed = removedBefore && note(`The messages before offset ${count(removedBefore)} have been removed.`, 'warn');
    return [omitted(outage), removed, messageCard(view, title, messages.toSorted(byTime), none, detail, links)];
  });
}

function storedMessages(view, topic, detail) {
  const { from, key, contains, match } = view.query;
  const searches = from || key || contains || match;
  return [heldBack(view, topic), (searches ? foundMessages : newestMessages)(view, topic, detail)];
}

function liveTail(view, topic, detail) {
  const { partition, key, contains, match } = view.query;
  const columns = columnsWith([headerColumn(view)]);
  const list = table(columns, [], undefined, detail);
  const rows = list.querySelector('tbody');
  const state = actions();
  const failure = stack();
  let source, cursor, arrived = [], paused = false, connection;

  // Rows would move an opened one away, so they are held back as during a pause.
  const holdReason = () => (paused && 'Paused') || (rows.querySelector('.detail') && 'Paused while a row is open');
  const showState = () => {
    const [text, tone] = holdReason() ? [holdReason(), 'warn'] : connection ?? [];
    if (text && state.textContent !== text) fill(state, badge(text, tone));
  };

  const connect = () => {
    source = new EventSource(apiURL(path`/topics/${topic}/messages`, { partition, key, contains, match, cursor }));
    source.onopen = () => { connection = ['Live', 'good']; };
    const resumed = event => { cursor = event.lastEventId; fill(failure); };
    source.addEventListener('cursor', resumed);
    source.addEventListener('reset', event => {
      resumed(event);
      notify('The live tail lost its position, because the topic was created again. It continues at the start.', 'warn');
    });
    source.onmessage = event => {
      cursor = event.lastEventId || cursor;
      if (arrived.push(event.data) > 2 * tailSize) arrived = arrived.slice(-tailSize);
    };
    source.addEventListener('problem', event => {
      cursor = event.lastEventId || cursor;
      fill(failure, note(JSON.parse(event.data).detail, 'bad'));
    });
    source.onerror = () => {
      connection = ['Reconnecting', 'warn'];
      if (source.readyState === EventSource.CLOSED) explain();
    };
  };
  // EventSource does not tell why it was refused, so an ordinary read asks. A cursor that no longer fits the topic,
  // after a trim or after the topic was created again, would be refused for ever.
  const explain = () => readMessages(topic, { from: 'end', partition, match, cursor, limit: 1 }, view.signal).catch(error => {
    if (view.signal.aborted) return;
    fill(failure, note(error.message, 'bad'));
    if (cursor && [400, 416].includes(error.status)) {
      cursor = undefined;
      notify('The live tail lost its position and continues at the end of the topic.', 'warn');
    }
  });
  // Rows are added in batches, so that a fast topic does not freeze the page. The browser reconnects by itself,
  // except after an error status.
  let ticks = 0;
  const timer = setInterval(() => {
    if (source.readyState === EventSource.CLOSED && ++ticks % 12 === 0) connect();
    showState();
    if (holdReason()) return;
    rows.prepend(...arrived.splice(0).slice(-tailSize).reverse().map(line => tableRow(columns, JSON.parse(line), detail)));
    while (rows.children.length > tailSize) rows.lastChild.remove();
  }, 250);
  view.signal.addEventListener('abort', () => { source.close(); clearInterval(timer); });
  connect();
  if (!partition) {
    view.get(path`/topics/${topic}`).then(outageOf, () => ({})).then(({ unavailable }) =>
      unavailable && fill(failure, note(`The live tail waits for partition ${unavailable[0].partitions.join(', ')}. Choose another partition to follow it now.`, 'warn')));
  }

  const pause = button('Pause', () => { pause.textContent = (paused = !paused) ? 'Resume' : 'Pause'; }, { kind: 'small' });
  return [failure, card('Live tail', list, muted(`The last ${tailSize} new messages`), state, pause, link(view.href({ live: undefined }), 'Stop'))];
}

export function messageList(view, topic, lacks) {
  const { from, partition, key, contains, live } = view.query;
  const detail = m => content(m, [], resendButton(view, m, lacks));
  return [
    view.filters('Search', !live && field('From', 'from', { value: from, placeholder: 'start, 1200, -15m, a time in UTC' }),
      field('Partition', 'partition', { value: partition, type: 'number', min: 0, placeholder: 'all' }),
      field('Key is', 'key', { value: key }), headerField(view), field('Value contains', 'contains', { value: contains })),
    live ? liveTail(view, topic, detail) : storedMessages(view, topic, detail),
  ];
}

export async function publishMessage(view, topic) {
  const ack = await ask({
    title: `Publish to ${topic}`, confirm: 'Publish',
    body: [field('Key', 'key'), field('Value', 'value', { multiline: true }), field('Headers', 'headers', { multiline: true, placeholder: 'name: value or name=value, one on each line' }),
      field('Priority', 'priority', { value: 'normal', choices: ['critical', 'high', 'normal', 'low', 'background'] }),
      field('Delay', 'delay', { placeholder: 'none; for example 5m' })],
    submit: async ({ value, headers, ...query }) => {
      await confirmNewTopic(view, topic);
      return publish(topic, { ...query, header_line: headers.split(/\r?\n/) }, value);
    },
  });
  if (!ack) return;
  notify(ack.ticket ? `Scheduled with ticket ${topic}/${ack.partition}#${ack.ticket}.` : `Published as ${address({ topic, ...ack })}.`);
  view.refresh();
}
