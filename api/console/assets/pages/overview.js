// The overview of all nodes: what needs attention, and the last hour.
import { path, withQuery } from '../api.js';
import { Chart, followHistory } from '../chart.js';
import { badge, card, h, heading, link, note, tiles } from '../dom.js';
import { bytes, compact, count, duration, plural } from '../format.js';
import { atLeast } from '../partial.js';
import { queueLink, unsettled } from '../queue.js';
import { queueDiagnosis, stateOf } from './diagnosis.js';

const sizes = { base: 1024, least: 1024 };

const newCharts = () => [
  new Chart('Messages per second', [['Published', 'accent', p => p.published_per_second], ['Delivered', 'violet', p => p.delivered_per_second], ['Acked', 'good', p => p.acked_per_second]], compact),
  new Chart('Bytes per second', [['In', 'accent', p => p.bytes_in_per_second], ['Out', 'violet', p => p.bytes_out_per_second]], bytes, sizes),
  new Chart('Flush latency', [['Median', 'accent', p => p.flush_median_seconds], ['p99', 'warn', p => p.flush_p99_seconds]], duration, { least: 0.002 }),
  new Chart('Disk', [['Used', 'accent', p => p.disk_total_bytes - p.disk_free_bytes], ['Free', 'good', p => p.disk_free_bytes]], bytes, sizes),
];

// findingList shows [tone, kind, subject, text] rows.
export const findingList = rows =>
  h('ul.findings', {}, rows.map(([tone, kind, subject, text]) => h('li', {}, h('div', {}, badge(kind, tone)), h('div', {}, subject), h('p', {}, text))));

// findings returns the rows of an overview, the most urgent first.
function findings(view, { cluster, problems, queues, dead_letters: deadLetters, groups, unread_topics: unread = [], nodes_unmeasured: unmeasured }) {
  const pageOf = p => (p.check === 'schedule' ? withQuery('/schedules', { contains: `${p.topic}/` })
    : path`/topics/${p.topic}/partitions`);
  const subject = p => (p.topic ? link(pageOf(p), p.topic) : p.node ? link('/cluster', p.node) : 'Broker');
  const warnings = { unread: 'Not read', expiry: 'Expires soon', schedule: 'Blocked schedule' };
  const diagnoses = [
    ...queues.map(q => ({ ...q, subject: queueLink(q, `${q.topic} / ${q.name}`), diagnosis: queueDiagnosis(view, q) })),
    ...deadLetters.map(q => ({ ...q, subject: link(path`/dead-letters/${q.topic}`, q.topic),
      diagnosis: atLeast(q.partitions_measured < q.partitions, `${plural(unsettled({ counts: q }), 'message')} failed`) })),
    ...groups.map(g => ({ ...g, subject: link(path`/groups/${g.name}`, g.name) })),
  ];
  return [
    ...(cluster?.nodes ?? []).filter(n => !n.usage).map(n => [n.up ? 'warn' : 'bad', n.up ? 'Not measured' : 'Node down', link('/cluster', n.client), n.error]),
    !cluster && unmeasured > 0 && ['warn', 'Not measured', 'Cluster', `${plural(unmeasured, 'node')} did not report.`],
    cluster?.partitions_without_leader && ['bad', 'No leader', link('/cluster', 'Cluster'), plural(cluster.partitions_without_leader, 'partition')],
    cluster?.partitions_under_replicated && ['warn', 'Under-replicated', link('/cluster', 'Cluster'), plural(cluster.partitions_under_replicated, 'partition')],
    ...problems.map(p => [...(warnings[p.check] ? ['warn', warnings[p.check]] : ['bad', p.check]), subject(p), p.text]),
    ...diagnoses.sort((a, b) => b.urgency - a.urgency).map(d => [...stateOf(d).toReversed(), d.subject, d.diagnosis]),
    ...unread.filter(t => !problems.some(p => p.check === 'unread' && p.topic === t.topic))
      .map(t => ['warn', 'Not read', subject(t), `It has received ${plural(t.messages, 'message')}, but has no queue, group or reader.`]),
  ].filter(Boolean);
}

// unlisted links to the pages that have what the overview has no room for.
const unlisted = more => [['/queues', more.queues, 'more queue'], ['/dead-letters', more.dead_letters, 'more dead-letter topic'], ['/groups', more.groups, 'more group']]
  .filter(([, n]) => n > 0).map(([href, n, noun]) => link(href, plural(n, noun)));

// The tile is green only if nothing is listed below it.
function healthTile(rows, more) {
  const total = rows.length + more.queues + more.dead_letters + more.groups;
  return total === 0 ? ['Health', 'Healthy', 'good'] : ['Need attention', count(total), rows.some(([tone]) => tone === 'bad') ? 'bad' : 'warn'];
}

function summary({ cluster, more }, rows) {
  const measured = cluster.nodes.filter(n => n.usage).map(n => n.usage);
  const memory = measured[0]?.in_memory_bytes;
  const up = cluster.nodes.filter(n => n.up).length;
  return [
    memory && note(`This broker keeps its data in ${bytes(memory)} of memory: nothing survives a restart.`, 'warn'),
    tiles(healthTile(rows, more),
      ...(cluster.clustered ? [['Nodes up', `${up} of ${cluster.nodes.length}`, up < cluster.nodes.length && 'bad']] : []),
      ['Topics', count(cluster.topics)], ['Partitions', count(cluster.partitions)], ['Client connections', atLeast(cluster.now.partial, count(cluster.now.connections))],
      [memory ? 'Memory free' : cluster.clustered ? 'Least disk free' : 'Disk free', bytes(Math.min(...measured.map(u => u.disk_free_bytes)))]),
  ];
}

// notices shows what is no problem but should be known. The rest of the page reports a broker that does not answer.
// With a topic, it shows only the notices of that topic.
export const notices = (view, topic) =>
  view.live(30, () => view.get('/health', { topic }).then(health => health.notices ?? [], () => []), list => list.map(text => note(`Notice: ${text}.`)));

const limitedView = () => note('This page cannot tell whether the broker is healthy, because that needs the right "describe" on the cluster. '
  + 'It lists only the problems of the topics, queues and groups that you may describe.', 'warn');

export async function overviewPage(view) {
  const lacks = await view.rights();
  const charts = lacks('cluster', 'describe') ? [] : newCharts();
  const whose = (await view.get('/me')).auth ? 'that you may describe ' : '';
  const load = async () => {
    const overview = await view.get('/overview');
    if (overview.cluster) charts.forEach(chart => chart.add(overview.cluster.now));
    return overview;
  };
  const render = overview => {
    const rows = findings(view, overview), more = unlisted(overview.more);
    const attention = rows.length + more.length > 0 && card('Needs attention', findingList(rows), more);
    if (!overview.cluster) return [limitedView(), attention];
    return [summary(overview, rows), attention || note(`Nothing needs attention: no problems or dead letters, and all queues and groups ${whose}keep up.`, 'good')];
  };
  return [
    heading('Overview'),
    view.live(3, load, render),
    notices(view),
    charts.length > 0 && [h('div.columns', {}, charts.map(chart => chart.element)), followHistory(view, '/overview/history', charts)],
  ];
}
