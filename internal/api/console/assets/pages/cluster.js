// The nodes of a cluster, and the leaders and replicas of its partitions.
import { path, send } from '../api.js';
import { actions, ask, badge, button, card, empty, field, heading, link, mono, muted, note, notify, table, tiles } from '../dom.js';
import { count } from '../format.js';

const shownPartitions = 200;

const healthy = replica => ['leader', 'in-sync'].includes(replica.state);
const troubled = p => !p.leader || !p.replicas.every(healthy);

async function transfer(view, p) {
  const done = await ask({
    title: `Transfer leadership of ${p.topic}/${p.partition}`, confirm: 'Transfer',
    body: [note(`${p.leader} stops leading this partition. Publishing pauses briefly; no message is lost.`),
      field('New leader', 'to', { required: true, choices: p.replicas.filter(r => r.client !== p.leader).map(r => [r.node, `${r.client} (${r.state})`]) })],
    submit: ({ to }) => send('POST', '/cluster/transfer', { topic: p.topic, partition: p.partition, to }),
  });
  if (!done) return;
  notify('Leadership was transferred.');
  view.refresh();
}

function clusterStatus(view, status, denied) {
  const nodes = [['Node', n => [mono(n.id), ' ', n.id === status.node && badge('this node', 'accent')]], ['State', n => (n.up ? badge('up', 'good') : badge('down', 'bad'))],
    ['Clients', n => n.client], ['Peers', n => n.peer], ['Zone', n => n.zone], ['', n => muted(n.error), 'wide'],
    ['Leaders', n => count(n.leaders), 'number'], ['Replicas', n => count(n.replicas), 'number']];
  const replica = r => [badge([r.client, !healthy(r) && ` ${r.state}`, r.lag > 0 && `, ${count(r.lag)} behind`], r.state === 'leader' ? 'accent' : healthy(r) ? 'good' : 'bad'), ' '];
  const partitions = [['Topic', p => link(path`/topics/${p.topic}`, p.topic)], ['Partition', p => p.partition, 'number'], ['Leader', p => p.leader || badge('none', 'bad')],
    ['Term', p => p.term, 'number'], ['Replicas', p => p.replicas.map(replica), 'wide.wrap'],
    ['', p => p.leader && p.replicas.length > 1 && actions(button('Transfer', () => transfer(view, p), { denied }))]];
  const shown = status.partitions.toSorted((a, b) => troubled(b) - troubled(a)).slice(0, shownPartitions);
  const up = status.nodes.filter(n => n.up).length;
  return [
    tiles(['Nodes up', `${up} of ${status.nodes.length}`, up < status.nodes.length ? 'bad' : 'good'], ['Partitions', count(status.partitions_total)],
      ['Without a leader', count(status.partitions_without_leader), status.partitions_without_leader && 'bad'],
      ['Under-replicated', count(status.partitions_under_replicated), status.partitions_under_replicated && 'warn']),
    card('Nodes', table(nodes, status.nodes), muted(`Metadata leader: ${status.metadata.leader || 'none'}`)),
    card(view.query.topic ? 'Partitions' : 'Partitions that need attention', table(partitions, shown, 'All partitions are in sync. Name a topic to see its leaders and replicas.'),
      (status.more || shown.length < status.partitions.length) && muted(`The first ${shown.length}`)),
  ];
}

export async function clusterPage(view) {
  const { topic } = view.query;
  const lacks = await view.rights();
  return [
    heading('Cluster', [], view.filters('Show', field('Topic', 'topic', { value: topic, placeholder: 'name' }))),
    view.live(3, () => view.get('/cluster', { topic }), ({ clustered, status }) => (clustered ? clusterStatus(view, status, lacks('cluster', 'admin'))
      : card('', empty(['This broker is standalone: each partition has one copy. To try a cluster, run ', mono('millrace dev --nodes 3'), '.'])))),
  ];
}
