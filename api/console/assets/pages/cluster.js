// The nodes of a cluster, and the leaders and replicas of its partitions.
import { path, send } from '../api.js';
import { actions, ask, badge, button, card, empty, field, h, heading, link, mono, muted, note, notify, table, tiles } from '../dom.js';
import { bytes, compact, count, duration } from '../format.js';
import { findingList, notices } from './overview.js';

const shownPartitions = 200;

const healthy = replica => ['leader', 'in-sync'].includes(replica.state) && !replica.disk_full;
const troubled = p => !p.leader || !p.replicas.every(healthy);

async function transfer(view, p) {
  const others = p.replicas.filter(r => r.client !== p.leader);
  if (!others.some(healthy)) return notify(`No other replica of ${p.topic}/${p.partition} is in sync.`, 'warn');
  // A select starts with its first choice that is enabled.
  const choices = others.map(r => [r.node, `${r.client} (${r.disk_full ? 'disk full' : r.state})`, !healthy(r)]);
  const done = await ask({
    title: `Transfer leadership of ${p.topic}/${p.partition}`, confirm: 'Transfer',
    body: [note(`${p.leader} stops leading this partition. Publishing pauses briefly; no message is lost.`),
      field('New leader', 'to', { required: true, choices })],
    submit: ({ to }) => send('POST', '/cluster/transfer', { topic: p.topic, partition: p.partition, to }),
  });
  if (!done) return;
  notify('Leadership was transferred.');
  view.refresh();
}

function disk({ disk_free_bytes: free, disk_total_bytes: total }) {
  const used = total - free;
  return total > 0 && h('div.usage', {}, `${bytes(free)} free of ${bytes(total)}`,
    h('meter', { max: total, value: used, low: 0.8 * total, high: 0.95 * total, optimum: 0, 'aria-label': 'Disk used' }));
}

function nodeTable({ clustered, nodes }) {
  const usage = show => n => (n.usage ? show(n.usage) : '–');
  const identity = [['Node', n => [h('div', {}, n.client, ' ', n.self && badge('this node', 'accent'), ' ', n.metadata_leader && badge('metadata leader', 'violet')),
    h('div', {}, muted([mono(n.id), n.zone && ` · zone ${n.zone}`])), muted(`peer address ${n.peer}`)], 'wide.wrap'],
    ['State', n => (n.up ? badge('up', 'good') : badge('down', 'bad'))], ['Version', n => n.version, 'version']];
  const resources = [['Disk', usage(disk)], ['Memory', usage(u => bytes(u.memory_bytes)), 'number'], ['Connections', usage(u => count(u.connections)), 'number'],
    ['Published/s', usage(u => compact(u.published_per_second)), 'number']];
  const partitions = [['Leaders', usage(u => count(u.leaders)), 'number'], ['Replicas', usage(u => count(u.replicas)), 'number']];
  return h('div.nodes', {}, card(clustered ? 'Nodes' : 'This broker', table(clustered ? [...identity, ...resources, ...partitions] : resources, nodes)));
}

function nodeStatus({ cluster, problems }) {
  if (!cluster) return note('You need the right "describe" on the cluster.');
  const errors = [...cluster.nodes.filter(n => n.error).map(n => ({ node: n.client, check: n.up ? 'not measured' : 'down', text: n.error })), ...problems];
  const up = cluster.nodes.filter(n => n.up).length;
  return [
    cluster.clustered
      ? tiles(['Nodes up', `${up} of ${cluster.nodes.length}`, up < cluster.nodes.length ? 'bad' : 'good'], ['Partitions', count(cluster.partitions)],
        ['Without a leader', count(cluster.partitions_without_leader), cluster.partitions_without_leader && 'bad'],
        ['Under-replicated', count(cluster.partitions_under_replicated), cluster.partitions_under_replicated && 'warn'])
      : card('', empty(['This broker is standalone: each partition has one copy. To try a cluster, run ', mono('millrace dev --nodes 3'), '.'])),
    nodeTable(cluster),
    errors.length > 0 && card('Errors', findingList(errors.map(p => [p.check === 'expiry' ? 'warn' : 'bad', p.check, p.node ?? 'Broker', p.text]))),
  ];
}

function placementStatus({ stale, cut_links: cutLinks = [], critical_zones: examples, partitions }) {
  const zones = { ...examples, ...Object.fromEntries(partitions.filter(p => p.critical_zone).map(p => [`${p.topic}/${p.partition}`, p.critical_zone])) };
  const rows = [...cutLinks.map(text => ['warn', 'Cut link', 'Network', text]),
    ...Object.entries(zones).slice(0, shownPartitions).map(([name, zone]) => ['accent', 'Notice', name, `Needs zone ${zone} for its majority.`])];
  return [stale && note('This node cannot reach a majority: its members and placements may be out of date.', 'warn'),
    rows.length > 0 && card('Links and zones', findingList(rows))];
}

function copyStatus({ nodes }) {
  const copying = nodes.filter(n => n.copy_bytes_left);
  const progress = ({ copy_bytes_left: left, copy_bytes_total: total }) =>
    h('div.usage', {}, `${bytes(total - left)} of ${bytes(total)}`, h('meter', { max: total, value: total - left, 'aria-label': 'Copied' }));
  const columns = [['Node', n => n.client || mono(n.id)], ['Progress', progress], ['Rate', n => `${bytes(n.copy_bytes_per_second ?? 0)}/s`, 'number'],
    ['Time left', n => (n.copy_seconds_left ? duration(n.copy_seconds_left) : 'not known yet'), 'number']];
  return copying.length > 0 && card('Catching up', table(columns, copying));
}

function partitionStatus(view, status, denied) {
  const replica = r => [badge([r.client, !healthy(r) && ` ${r.state}`, r.disk_full && ', disk full', r.lag > 0 && `, ${count(r.lag)} behind`], r.state === 'leader' ? 'accent' : healthy(r) ? 'good' : 'bad'), ' '];
  const problems = p => p.replicas.filter(r => r.problem).map(r => h('div.muted', {}, `${r.client}: ${r.problem}`));
  const partitions = [['Topic', p => link(path`/topics/${p.topic}`, p.topic)], ['Partition', p => p.partition, 'number'], ['Leader', p => p.leader || badge('none', 'bad')],
    ['Term', p => p.term, 'number'], ['Replicas', p => [p.replicas.map(replica), problems(p)], 'wide.wrap'],
    ['', p => p.leader && p.replicas.length > 1 && actions(button('Transfer', () => transfer(view, p), { denied }))]];
  const shown = status.partitions.toSorted((a, b) => troubled(b) - troubled(a)).slice(0, shownPartitions);
  return card(view.query.topic ? 'Partitions' : 'Partitions that need attention', table(partitions, shown, 'All partitions are in sync. Name a topic to see its leaders and replicas.'),
    (status.more || shown.length < status.partitions.length) && muted(`The first ${shown.length}`));
}

export async function clusterPage(view) {
  const { topic } = view.query;
  const lacks = await view.rights();
  // The overview costs little, so it tells when the partitions are worth reading again.
  let known;
  const load = async () => {
    const overview = await view.get('/overview');
    const { nodes, partitions_without_leader: leaderless, partitions_under_replicated: lagging } = overview.cluster ?? {};
    const before = known;
    known = JSON.stringify([leaderless, lagging, nodes?.map(n => n.up), overview.problems.length]);
    if (before && before !== known) view.refresh();
    return overview;
  };
  return [
    heading('Cluster', [], view.filters('Show', field('Topic', 'topic', { value: topic, placeholder: 'name' }))),
    view.live(3, load, nodeStatus),
    notices(view),
    !lacks('cluster', 'describe') &&
      view.live(3, () => view.get('/cluster', { topic }),
        ({ status }) => status && [placementStatus(status), copyStatus(status), partitionStatus(view, status, lacks('cluster', 'admin'))], { scans: !topic }),
  ];
}
