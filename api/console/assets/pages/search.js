// The results of the search box: topics by name, and messages by key.
import { path, withQuery } from '../api.js';
import { badge, button, card, field, heading, link, muted, note, table } from '../dom.js';
import { address, count, plural, relative, time } from '../format.js';
import { preview, traceLink } from '../message.js';
import { atLeast } from '../partial.js';
import { holdsDeadLetters, stateTones } from '../queue.js';

const depths = [100_000, 1_000_000, 10_000_000];
const pagesAtOnce = 5;

const stateBadge = ({ state, queue }) =>
  (state === 'acked' && holdsDeadLetters({ name: queue }) ? badge('redriven or dropped') : badge(`${state} in ${queue}`, stateTones[state]));

const columns = [
  ['Message', m => (m.ticket ? link(withQuery('/trace', { topic: m.topic, partition: m.partition, ticket: m.ticket }), `${m.topic}/${m.partition}#${m.ticket}`) : traceLink(address(m)))],
  ['State', m => (m.ticket ? badge('delayed', 'violet') : m.queues.length > 0 ? m.queues.map(q => [stateBadge(q), ' ']) : muted('stored'))],
  ['Time', m => time(m.at)], ['Value', m => (m.ticket ? muted(['due ', relative(m.at)]) : preview(m, 'value')), 'wide']];

function gap(key, { topic, partition, error, open_transaction: open }) {
  const place = `${topic}/${partition}`;
  if (error) return note(`${place} was not searched: ${error}`, 'warn');
  if (open) return note(`An open transaction in ${place} hides the messages in and behind it.`, 'warn');
  const all = link(withQuery('/trace', { topic, partition, key }), 'Trace all of them');
  return note([`${place} has more than 20 matches. `, all], 'warn');
}

function noMatch(key, { incomplete, next }) {
  if (next || incomplete.length > 0) return 'None of the messages that were searched has exactly this key.';
  return `No message has exactly this key${key === key.trim() ? '' : ', which begins or ends with a space'}.`;
}

function keyMatches(view, key, depth) {
  // A refresh starts again, unless it is to continue the result in continued.
  let continued;
  const load = async () => {
    const found = structuredClone(continued ?? { matches: [], incomplete: [], partitions: 0 });
    const enough = found.matches.length + 100;
    for (let n = 0; n === 0 || (n < pagesAtOnce && found.next && found.matches.length < enough); n++) {
      const page = await view.get('/search', { key, depth, after: found.next });
      found.matches.push(...page.matches);
      found.incomplete.push(...page.incomplete);
      found.partitions += page.partitions;
      found.next = page.next;
    }
    continued = undefined;
    return found;
  };
  const further = found => () => {
    continued = found;
    view.refresh();
  };
  return view.live(0, load, ({ matches, incomplete, partitions, next }) => [
    card(`${plural(matches.length, 'message')} with this key`, table(columns, matches.toSorted((a, b) => new Date(b.at) - new Date(a.at)), noMatch(key, { incomplete, next })),
      next && button('Search further topics', further({ matches, incomplete, partitions, next }), { kind: 'primary' })),
    incomplete.slice(0, 10).map(part => gap(key, part)),
    muted(`Searched the newest ${count(depth)} messages and the newest 100,000 or 64 MiB of delayed batches in each of ${plural(partitions, 'partition')}${next ? ', which are not all' : ''} that you may read.`),
  ]);
}

export async function searchPage(view) {
  const { text } = view.query;
  const depth = depths.find(n => String(n) === view.query.depth) ?? depths[0];
  const topics = text && (await view.get('/topics', { contains: text.trim(), limit: 10 }).catch(error => (error.status >= 400 ? undefined : Promise.reject(error))));
  return [
    heading('Search'),
    view.filters('Search', field('Key, task or result ID, or part of a topic name', 'text', { value: text, required: true }),
      field('Messages per partition', 'depth', { value: depth, choices: depths.map(n => [n, `Newest ${count(n)}`]) })),
    topics?.total > 0 && card(plural(topics.total, 'topic'),
      table([['Topic', t => link(path`/topics/${t.name}`, t.name), 'wide'], ['Messages', t => atLeast(topics.unavailable?.some(u => u.topic === t.name), count(t.messages)), 'number']], topics.topics),
      topics.next && link(withQuery('/topics', { contains: text.trim() }), 'Show all')),
    text && keyMatches(view, text, depth),
  ];
}
