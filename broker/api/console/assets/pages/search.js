// The results of the search box: topics by name, and messages by key.
import { path, withQuery } from '../api.js';
import { badge, button, card, field, heading, link, muted, note, table } from '../dom.js';
import { address, count, plural, relative, time } from '../format.js';
import { preview, traceLink } from '../message.js';
import { atLeast, orUnknown } from '../partial.js';
import { holdsDeadLetters, stateTones } from '../queue.js';

const depths = [100_000, 1_000_000, 10_000_000];
const pagesAtOnce = 5;

const stateBadge = ({ state, queue }) =>
  (state === 'acked' && holdsDeadLetters({ name: queue }) ? badge('redriven or dropped') : badge(`${state} in ${queue}`, stateTones[state]));

const columns = [
  ['Message', m => (m.ticket ? link(withQuery('/trace', { topic: m.topic, partition: m.partition, ticket: m.ticket }), `${m.topic}/${m.partition}#${m.ticket}`) : traceLink(address(m)))],
  ['State', m => (m.ticket ? badge('delayed', 'violet') : m.queues.length > 0 ? m.queues.map(q => [stateBadge(q), ' ']) : muted('stored'))],
  ['Time', m => time(m.at)], ['Value', m => (m.ticket ? muted(`due ${relative(m.at)}`) : preview(m, 'value')), 'wide']];

function keyMatches(view, key, depth) {
  const found = { matches: [], incomplete: [], partitions: 0 };
  let ended = false;
  const load = async () => {
    const before = found.matches.length;
    for (let n = 0; n < pagesAtOnce && !ended && found.matches.length < before + 100; n++) {
      const page = await view.get('/search', { key, depth, after: found.next });
      found.matches.push(...page.matches);
      found.incomplete.push(...page.incomplete);
      found.partitions += page.partitions;
      ended = !(found.next = page.next);
    }
    return found;
  };
  const gap = ({ topic, partition, error }) => note(error ? `${topic}/${partition} was not searched: ${error}`
    : [`${topic}/${partition} has more than 20 matches. `, link(withQuery('/trace', { topic, partition, key }), 'Trace all of them')], 'warn');
  return view.live(0, load, ({ matches, incomplete, partitions, next }) => [
    card(`${plural(matches.length, 'message')} with this key`, table(columns, matches.toSorted((a, b) => new Date(b.at) - new Date(a.at)), orUnknown({ unavailable: incomplete }, 'No message has exactly this key.')),
      next && button('Search further topics', () => view.refresh(), { kind: 'primary' })),
    incomplete.slice(0, 10).map(gap),
    muted(`Searched the newest ${count(depth)} messages and the newest 100,000 or 64 MiB of delayed batches in each of ${plural(partitions, 'partition')}${next ? ', which are not all' : ''} that you may read.`),
  ]);
}

export async function searchPage(view) {
  const { text } = view.query;
  const depth = depths.find(n => String(n) === view.query.depth) ?? depths[0];
  const topics = text && (await view.get('/topics', { contains: text, limit: 10 }).catch(error => (error.status >= 400 ? undefined : Promise.reject(error))));
  return [
    heading('Search'),
    view.filters('Search', field('Key, task or result ID, or part of a topic name', 'text', { value: text, required: true }),
      field('Messages per partition', 'depth', { value: depth, choices: depths.map(n => [n, `Newest ${count(n)}`]) })),
    topics?.total > 0 && card(plural(topics.total, 'topic'),
      table([['Topic', t => link(path`/topics/${t.name}`, t.name), 'wide'], ['Messages', t => atLeast(topics.unavailable?.some(u => u.topic === t.name), count(t.messages)), 'number']], topics.topics),
      topics.next && link(withQuery('/topics', { contains: text }), 'Show all')),
    text && keyMatches(view, text, depth),
  ];
}
