// The list of queues, and one queue with its tabs.
import { boundAt, getAll, path, send } from '../api.js';
import { askCounted } from '../confirm.js';
import { actions, badge, button, card, field, h, heading, link, muted, notify, stack, table, tabs } from '../dom.js';
import { count, plural } from '../format.js';
import { atLeast, omitted } from '../partial.js';
import { holdsDeadLetters, queueLink, removalNotes, unsettled } from '../queue.js';
import { deadLetterList } from './dead-letters.js';
import { delayedList } from './delayed.js';
import { diagnosisBadge } from './diagnosis.js';
import { finishedList } from './finished.js';
import { jobLookup } from './job.js';
import { jobList } from './jobs.js';
import { openFlowList } from './open-flows.js';
import { queueActivity, queueWorkers } from './queue-activity.js';
import { filterCard } from './queue-filter.js';
import { queueSummary } from './queue-summary.js';
import { settingsTable } from './settings.js';

const shownQueues = 200;

const countColumn = (title, countOf) => [title, q => (countOf(q) || q.unavailable ? atLeast(q.unavailable, count(countOf(q))) : muted('0')), 'number'];

const countColumns = () => [
  countColumn('Ready', q => q.counts.ready), countColumn('Leased', q => q.counts.leased), countColumn('Retrying', q => q.counts.retrying),
  countColumn('Acked', q => q.counts.acked), countColumn('Dead', q => q.counts.dead),
];

const expiredColumn = countColumn('Expired', q => q.counts.expired);

const rareCounts = [['cancelled', q => q.counts.cancelled], ['purged', q => q.counts.purged],
  ['replaced', q => q.counts.replaced], ['filtered', q => q.counts.filtered]];

// The rare outcomes share a column, because a list has no room for one each.
function rareColumns(rows) {
  const linesOf = q => rareCounts.filter(([, of]) => of(q)).map(([word, of]) => h('div', {}, `${atLeast(q.unavailable, count(of(q)))} ${word} `));
  return rows.some(q => linesOf(q).length > 0) ? [['Other', linesOf, 'number']] : [];
}

// queueList shows the queues of the list at target, the largest backlog first.
export function queueList(view, target, query) {
  const text = (view.query.contains ?? '').toLowerCase();
  const load = async () => {
    const { items, complete, unavailable } = await getAll(target, 'queues', view.signal, { ...query, activity: true });
    const queues = items.filter(q => !holdsDeadLetters(q) && `${q.topic}/${q.name}`.toLowerCase().includes(text));
    return { complete, unavailable, total: queues.length, queues: queues.sort((a, b) => unsettled(b) - unsettled(a)).slice(0, shownQueues) };
  };
  const names = q => [queueLink(q), q.match && h('span', { title: q.match }, ' ', badge('filter')), ' ',
    h('div', {}, muted('of\u00a0'), link(path`/topics/${q.topic}`, q.topic))];
  const columns = [['Queue and topic', names, 'wide.wrap'],
    ['State', q => [diagnosisBadge(q.activity), q.behind_transaction > 0 && h('div.muted', {}, ` ${count(q.behind_transaction)} behind a transaction`)]],
    ['Workers', q => atLeast(q.unavailable, count(q.activity?.worker_count)), 'number'], ...countColumns(), expiredColumn];
  return view.live(5, load, ({ queues, total, complete, unavailable }) => [omitted({ unavailable }), card(plural(total, 'queue'), table([...columns, ...rareColumns(queues)], queues, 'There are no queues.'),
    (total > queues.length || !complete) && muted(`The ${queues.length} largest backlogs${complete ? '' : ' among the first queues'}`))], { scans: true });
}

export const queuesPage = view =>
  [heading('Queues'), view.filters('Search', field('Name contains', 'contains', { value: view.query.contains })), queueList(view, '/queues')];

async function deleteQueue(view, target) {
  const sendBound = await boundAt('deleteQueue', target);
  const preview = () => view.get(`${target}/deletion`);
  const [queue, plan] = await Promise.all([view.get(target), preview()]);
  const done = await askCounted({
    title: `Delete the queue ${queue.name}`, confirm: 'Delete', plan, preview, countOf: removal => removal.total,
    describe: removal => removalNotes(removal, 'The messages stay in the topic.'),
    unlimited: 'Jobs that arrive until you confirm are removed too.',
    submit: limit => sendBound('DELETE', target, undefined, { at_most: limit }),
  });
  if (!done) return;
  notify(`The queue ${queue.name} is deleted.`);
  view.go('/queues');
}

// pauseSwitch shows whether a queue is paused, with the button that changes it.
function pauseSwitch(view, target, denied) {
  const change = verb => async () => {
    await send('POST', `${target}/${verb}`, {});
    view.refresh();
  };
  return view.live(5, async () => ({ paused: (await view.get(target, { partial: true })).paused }), ({ paused }) =>
    (paused ? actions(badge('paused', 'warn'), button('Resume', change('resume'), { denied })) : button('Pause', change('pause'), { denied })));
}

function partitionList(view, target) {
  const columns = [['Partition', p => p.partition], ['Consumers', p => count(p.consumers), 'number'], ['Oldest unsettled', p => count(p.floor), 'number']];
  return view.live(3, () => view.get(target, { partial: true }), ({ partitions = [], ...q }) =>
    [omitted(q), card('', table([...columns, ...countColumns(), expiredColumn, ...rareColumns(partitions)], partitions))]);
}

const queueSettings = async (view, target, denied) => [filterCard(view, target, denied), await settingsTable(view, 'queue', target, denied)];

export async function queuePage(view, topic, name, tab = '') {
  const target = path`/topics/${topic}/queues/${name}`;
  const lacks = await view.rights({ topic, group: name });
  const views = [
    ['', 'Jobs', () => jobList(view, target, lacks)],
    ['finished', 'Finished', () => finishedList(view, target, lacks)],
    ['delayed', 'Delayed', () => delayedList(view, topic, lacks, name)],
    ['dead-letters', 'Dead letters', () => deadLetterList(view, topic, lacks, name)],
    ['flows', 'Flows', () => openFlowList(view, target, name)],
    ['job', 'Find a job', () => jobLookup(view, topic, target, lacks)],
    ['activity', 'Activity', () => queueActivity(view, target)],
    ['workers', 'Workers', () => queueWorkers(view, topic, target)],
    ['partitions', 'Partitions', () => partitionList(view, target)],
    ['settings', 'Settings', () => queueSettings(view, target, lacks('group', 'create'))],
  ];
  const body = await (views.find(([id]) => id === tab) ?? views[0])[2]();
  return [
    heading(name, [link('/queues', 'Queues'), link(path`/topics/${topic}`, topic)],
      pauseSwitch(view, target, lacks('group', 'create')),
      button('Delete', () => deleteQueue(view, target), { kind: 'danger', denied: lacks('group', 'delete') })),
    queueSummary(view, topic, name, lacks),
    tabs(views.map(([id, label]) => [label, id ? `${target}/${id}` : target, id === tab])),
    stack(body),
  ];
}
