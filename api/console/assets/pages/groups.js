// The list of consumer groups, and one group.
import { bound, path } from '../api.js';
import { Chart } from '../chart.js';
import { askCounted } from '../confirm.js';
import { ask, badge, button, card, field, h, heading, link, mono, muted, note, notify, table, tiles } from '../dom.js';
import { compact, count, duration, plural, relative, timeHelp, understoodTime } from '../format.js';
import { traceLink } from '../message.js';
import { atLeast, atMost } from '../partial.js';
import { diagnosisBadge, diagnosisNote } from './diagnosis.js';

const stateBadge = state => badge(state, { stable: 'good', empty: '' }[state] ?? 'warn');

const missing = ({ incomplete }, what) => incomplete && note(`${what} may be missing, because a partition's leader does not answer.`, 'warn');

const lag = g => atLeast(g.partitions_unreadable, count(g.lag));
const lagTime = g => atLeast(g.partitions_unreadable, duration(g.lag_seconds));

export function groupList(view, filter) {
  const columns = [['Group', g => link(path`/groups/${g.name}`, g.name)], ['State', g => stateBadge(g.state)],
    ['Topics', g => g.topics.map((t, i) => [i > 0 && ', ', link(path`/topics/${t}`, t)]), 'wide'], ['Members', g => count(g.member_count), 'number'],
    ['Lag, at most', lag, 'number'], ['Lag in time', lagTime, 'number'], ['Diagnosis', g => diagnosisBadge(g.activity)]];
  return view.live(5, () => view.get('/groups', { ...filter, activity: true, after: view.query.after, limit: 50 }), list => [
    missing(list, 'Groups or their topics'),
    card(plural(list.groups.length, 'group'), table(columns, list.groups, list.incomplete ? 'No group was found.' : 'There are no consumer groups.'), view.pager(list.next))], { scans: true });
}

export function groupsPage(view) {
  const { contains } = view.query;
  return [heading('Consumer groups'), view.filters('Search', field('Name contains', 'contains', { value: contains })), groupList(view, { contains })];
}

async function seek(view, name) {
  const target = path`/groups/${name}`;
  const { topics } = await view.get(target);
  const plan = await ask({
    title: `Seek ${name}`, confirm: 'Preview', readOnly: true,
    body: [field('Topic', 'topic', { choices: topics }), field('Partition', 'partition', { type: 'number', min: 0, placeholder: 'all' }),
      field('To', 'to', { required: true, help: `start, end, an offset, -15m or ${timeHelp}` })],
    submit: async form => {
      const request = { ...form, partition: form.partition ? Number(form.partition) : undefined };
      const sendBound = await bound('seekGroup', form.topic, name);
      return { request, sendBound, ...await sendBound('POST', `${target}/seek`, { ...request, preview: true }) };
    },
  });
  if (!plan) return;
  const offsets = plan.partitions.map(p => p.after);
  const request = fields => plan.sendBound('POST', `${target}/seek`, { ...plan.request, to: undefined, offsets, ...fields });
  const describe = ({ repeated_at_most: again, skipped_at_most: skipped, partitions }) => [plan.time && note(understoodTime(plan.time)),
    note(`The group will read ${atMost(again > 0, plural(again, 'message'))} of ${plan.request.topic} again, and skip ${atMost(skipped > 0, count(skipped))}.`, 'warn'),
    table([['Partition', p => p.partition], ['Committed', p => count(p.before), 'number'], ['New offset', p => count(p.after), 'number']], partitions)];
  const done = await askCounted({
    title: `Seek ${name}`, confirm: 'Seek',
    plan, preview: () => request({ preview: true }), describe, countOf: moves => moves.repeated_at_most,
    unlimited: 'Messages that the group reads until you confirm are read again too. To prevent that, stop its members first.',
    submit: limit => request({ at_most: limit }),
  });
  if (!done) return;
  notify(`Moved the offsets of ${plural(done.partitions.length, 'partition')}.`);
  view.refresh();
}

function failingRecords({ failing, partitions_failing: total }) {
  const columns = [['Record', r => traceLink(`${r.topic}/${r.partition}@${r.offset}`)], ['Attempts', r => count(r.attempts), 'number'],
    ['Since', r => relative(r.since), 'number'],
    ['Error', r => (r.error ? mono(r.error) : muted('not shown')), 'wide.wrap']];
  return failing && card(plural(total, 'failing record'), table(columns, failing));
}

function groupDetails(g) {
  const memberName = m => m.instance || m.client || m.id;
  const owners = new Map(g.members.map(m => [m.id, memberName(m)]));
  const partitions = [['Topic', p => link(path`/topics/${p.topic}`, p.topic)], ['Partition', p => p.partition, 'number'],
    ['Owner', p => [owners.get(p.owner) ?? muted('none'), ' ', p.moving && badge('moving', 'warn')], 'wide'],
    ['Committed', p => (p.committed === undefined ? '–' : link(path`/topics/${p.topic}?partition=${p.partition}&from=${p.committed}`, count(p.committed))), 'number'],
    ['End', p => (p.lag === undefined ? badge('unavailable', 'bad') : count(p.end)), 'number'], ['Lag, at most', p => count(p.lag), 'number'], ['Lag in time', p => duration(p.lag_seconds), 'number']];
  const members = [['Member', memberName, 'wide'], ['State', m => stateBadge(m.state)], ['Partitions', m => count(m.partitions), 'number'], ['Since', m => relative(m.since), 'number']];
  return [card('Members', table(members, g.members, 'The group has no members.')), card('Partitions', table(partitions, g.partitions))];
}

export async function groupPage(view, name) {
  const lacks = await view.rights({ group: name });
  const messages = new Chart('Lag in messages, at most', [['Lag', 'accent', g => g.lag]], compact);
  const seconds = new Chart('Lag in time', [['Lag', 'warn', g => g.lag_seconds]], duration);
  const charts = h('div.columns', {}, messages.element, seconds.element);
  const sample = async () => {
    const [group, activity] = await Promise.all([view.get(path`/groups/${name}`), view.get(path`/groups/${name}/activity`)]);
    [messages, seconds].forEach(chart => chart.add({ ...group, partial: group.partitions_unreadable > 0 }));
    return { ...group, activity };
  };
  return [
    heading(name, [link('/groups', 'Consumer groups')], button('Seek', () => seek(view, name), { denied: lacks('group', 'read') })),
    view.live(2, sample, g => [
      diagnosisNote(g.activity), missing(g, 'Topics'),
      tiles(['State', g.state], ['Members', count(g.member_count)], [g.partitions_unreadable ? 'Lag' : 'Lag, at most', lag(g)], ['Lag in time', lagTime(g)]),
      failingRecords(g.activity), charts, groupDetails(g)]),
  ];
}
