// The overview: rates, flush latency, disk, and what needs attention.
import { getAll, path } from '../api.js';
import { Chart } from '../chart.js';
import { badge, card, h, heading, link, note, table, tiles } from '../dom.js';
import { bytes, compact, count, duration, plural } from '../format.js';
import { holdsDeadLetters, queueLink, unsettled } from './queues.js';

// The charts outlive the page, so that they keep their history.
const charts = {
  messages: new Chart('Messages per second', [['Published', 'accent'], ['Delivered', 'violet'], ['Acked', 'good']], compact),
  bytes: new Chart('Bytes per second', [['In', 'accent'], ['Out', 'violet']], bytes, { base: 1024, least: 1024 }),
  flush: new Chart('Flush latency', [['Median', 'accent'], ['p99', 'warn']], duration, { least: 0.002 }),
  disk: new Chart('Disk', [['Used', 'accent'], ['Free', 'good']], bytes, { base: 1024, least: 1024 }),
};

// quantile interpolates within the buckets of the flushes between two samples.
function quantile(before, after, q) {
  const counts = after.counts.map((n, i) => n - before.counts[i]);
  let rank = q * counts.reduce((a, b) => a + b, 0);
  for (const [i, n] of counts.entries()) {
    const low = after.bounds_seconds[i - 1] ?? 0;
    if (n > 0 && rank <= n) return low + (((after.bounds_seconds[i] ?? low) - low) * rank) / n;
    rank -= n;
  }
}

function plot(before, after) {
  if (after.disk) charts.disk.add(after.disk.total_bytes - after.disk.free_bytes, after.disk.free_bytes);
  if (!before || after.counters.requests < before.counters.requests) return; // the broker restarted
  const seconds = (new Date(after.time) - new Date(before.time)) / 1000;
  const rate = name => Math.max(0, after.counters[name] - before.counters[name]) / seconds;
  charts.messages.add(rate('records_appended'), rate('records_sent'), rate('messages_acked'));
  charts.bytes.add(rate('bytes_appended'), rate('bytes_sent'));
  charts.flush.add(quantile(before.flush, after.flush, 0.5), quantile(before.flush, after.flush, 0.99));
}

const shownOfEachKind = 5;

// largest returns the items with the largest values above zero.
const largest = (items, valueOf) => items.filter(i => valueOf(i) > 0).sort((a, b) => valueOf(b) - valueOf(a)).slice(0, shownOfEachKind);

// findings returns [tone, kind, subject, text] rows, the most urgent first.
async function findings(view) {
  const unread = [];
  const optional = request => request.catch(error => {
    if (!error.status) throw error;
    unread.push([error.status === 403 ? '' : 'warn', 'Not checked', 'Broker', error.message]);
  });
  const [health, cluster, queues, groups] = await Promise.all([view.get('/health'), view.get('/cluster'),
    getAll('/queues', 'queues', view.signal), getAll('/groups', 'groups', view.signal)].map(optional));
  const status = cluster?.status;
  const all = queues?.items ?? [];
  return [
    ...(health?.problems ?? []).map(p => ['bad', p.check, p.topic ? link(path`/topics/${p.topic}/partitions`, p.topic) : 'Broker', p.text]),
    ...(status?.nodes ?? []).filter(n => !n.up).map(n => ['bad', 'Node down', link('/cluster', n.client), n.error]),
    status?.partitions_without_leader && ['bad', 'No leader', link('/cluster', 'Cluster'), plural(status.partitions_without_leader, 'partition')],
    status?.partitions_under_replicated && ['warn', 'Under-replicated', link('/cluster', 'Cluster'), plural(status.partitions_under_replicated, 'partition')],
    ...unread,
    ...largest(all.filter(holdsDeadLetters), unsettled).map(q =>
      ['bad', 'Dead letters', link(path`/dead-letters/${q.topic}`, q.topic), `${plural(unsettled(q), 'message')} failed`]),
    ...largest(all.filter(q => !holdsDeadLetters(q)), q => q.counts.ready + q.counts.retrying).map(q =>
      ['warn', 'Queue backlog', queueLink(q, `${q.topic} / ${q.name}`),
        `${count(q.counts.ready)} ready, ${count(q.counts.retrying)} retrying, ${plural(q.consumers, 'consumer')}`]),
    ...largest(groups?.items ?? [], g => g.lag).map(g =>
      ['warn', 'Group lag', link(path`/groups/${g.name}`, g.name), `${plural(g.lag, 'message')} and ${duration(g.lag_seconds)} behind, ${plural(g.member_count, 'member')}`]),
    queues?.complete === false && ['warn', 'Incomplete', link('/queues', 'Queues'), 'There are too many queues to check them all here.'],
    groups?.complete === false && ['warn', 'Incomplete', link('/groups', 'Consumer groups'), 'There are too many groups to check them all here.'],
  ].filter(Boolean);
}

export function overviewPage(view) {
  let previous;
  const sample = async () => {
    const stats = await view.get('/stats');
    plot(previous, stats);
    previous = stats;
    const { topics, partitions, connections, problems, in_memory_bytes: memory } = stats.counters;
    return { topics, partitions, connections, problems, memory, free: stats.disk && bytes(stats.disk.free_bytes) };
  };
  const attention = rows => (rows.length === 0 ? note('Nothing needs attention: no problems, backlog, lag or dead letters.', 'good')
    : card('Needs attention', table([['Kind', r => badge(r[1], r[0])], ['Where', r => r[2]], ['What', r => r[3], 'wide.wrap']], rows)));
  return [
    heading('Overview'),
    view.live(2, sample, s => [s.memory && note(`This broker keeps its data in ${bytes(s.memory)} of memory: nothing survives a restart.`, 'warn'), tiles(['Health', s.problems ? plural(s.problems, 'problem') : 'Healthy', s.problems ? 'bad' : 'good'],
      ['Topics', count(s.topics)], ['Partitions', count(s.partitions)], ['Connections', count(s.connections)], [s.memory ? 'Memory free' : 'Disk free', s.free ?? '–'])]),
    view.live(10, () => findings(view), attention, { scans: true }),
    h('div.columns', {}, Object.values(charts).map(chart => chart.element)),
  ];
}
