// Dead letters, grouped by reason.
import { getAll, path, send } from '../api.js';
import {
  actions, ask, badge, button, card, facts, field, h, heading, link, mono, note, notify, stack, table,
} from '../dom.js';
import { count, plural, relative, time } from '../format.js';
import { headerField, keyColumn } from '../headers.js';
import { content, errorLine, errorText, outcomeCell, traceLink } from '../message.js';
import { atLeast, omitted, orUnknown } from '../partial.js';
import { Selection } from '../selection.js';
import { holdsDeadLetters, unsettled } from '../queue.js';

const verbs = {
  redrive: ['Redrive', 'will return, each to the queue or group that failed it', 'Redrove'],
  drop: ['Drop', 'will be discarded', 'Dropped'],
};

// scopeOf says which letters a filter selects. It always names the error, because the page may list the letters of
// one error while the action is for all.
function scopeOf({ letters, pattern, queue, group, contains, match }) {
  if (letters) return undefined;
  const error = pattern ? mono(pattern) : 'any';
  return facts([['Error', error], ['Queue', queue], ['Group', group], ['Contains', contains], ['Header', match]]);
}

// moveLetters redrives or drops the letters that filter selects, after showing their number. Letters that die while
// the dialog is open are left alone.
export async function moveLetters(view, topic, verb, filter) {
  const [confirm, effect, past] = verbs[verb];
  const target = path`/topics/${topic}/dead-letters/${verb}`;
  const { selected, newest, refused = 0, cancelled = 0, error } = await send('POST', target, { ...filter, preview: true });
  if (selected === 0) return notify('No such dead letter is waiting. It may have been redriven or dropped.', 'warn');
  if (refused >= selected) return notify(`No selected dead letter can be redriven: ${error}`, 'bad');
  const result = await ask({
    title: `${confirm} dead letters`, confirm, danger: true,
    body: stack([
      note(`${plural(Math.max(0, selected - refused - cancelled), 'dead letter')} of ${topic} ${effect}.`, 'warn'),
      scopeOf(filter),
      cancelled > 0 && note(`${plural(cancelled, 'cancelled job')} will be skipped.`, 'warn'),
      refused > 0 && [note(`${plural(refused, 'dead letter')} cannot be redriven and will stay:`, 'bad'), h('pre', { tabindex: 0 }, error)]]),
    submit: () => send('POST', target, { ...filter, all: true, until: newest, limit: selected }),
  });
  if (!result) return;
  const skipped = result.cancelled ? `Skipped ${plural(result.cancelled, 'cancelled job')}. ` : '';
  notify(`${past} ${plural(result.moved, 'dead letter')}. ${skipped}${result.error ?? ''}`, result.error ? 'bad' : 'good');
  view.refresh();
}

const letterDetail = d => content(d, [['Error', d.error && mono(d.error)], ['Origin', traceLink(d.origin)], ['Dead letter', d.dead_letter],
  ['First delivery', d.first_delivery && time(d.first_delivery)], ['Last delivery', d.last_delivery && time(d.last_delivery)], ['Last holder', d.last_holder],
  ['Redriven', d.redriven > 0 && plural(d.redriven, 'time')], ['Missing', d.incomplete]]);

// distinctLine returns a line that tells the error of a reason from the others with the same summary, if there are any.
function distinctLine(reason, all) {
  const linesOf = r => r.filter.split(/\r?\n/);
  const alike = all.filter(r => r !== reason && r.reason === reason.reason && errorLine(r) === errorLine(reason));
  return linesOf(reason).slice(1).find(line => alike.some(r => !linesOf(r).includes(line)));
}

// deadLetterList shows the dead letters of a topic, or of one of its queues.
export function deadLetterList(view, topic, lacks, ownQueue) {
  const queue = ownQueue ?? (view.query.queue || undefined);
  const target = path`/topics/${topic}/dead-letters`;
  const { pattern, contains, match, after } = view.query;
  const group = ownQueue ? undefined : view.query.group || undefined;
  const searches = Boolean(contains || match || group) || queue !== ownQueue;
  const queueLink = name => (queue ? name : link(view.href({ queue: name, after: undefined }), name));
  const groupLink = name => ['group ', group ? name : link(view.href({ group: name, after: undefined }), name)];
  const denied = lacks('topic', 'write');
  const selection = new Selection(d => d.dead_letter);
  const buttons = (filter, suffix = '') => actions(
    button(`Redrive${suffix}`, () => moveLetters(view, topic, 'redrive', { queue, group, contains, match, ...filter() }), { denied }),
    button(`Drop${suffix}`, () => moveLetters(view, topic, 'drop', { queue, group, contains, match, ...filter() }), { kind: 'danger', denied }));
  const failedIn = ({ queues = [], groups = [] }) => [...queues.map(queueLink), ...groups.map(groupLink)].map((name, i) => [i > 0 && ', ', name]);
  const errorLink = (r, all) => link(view.href({ pattern: r.filter, after: undefined }),
    h('div.mono.outcome', { title: r.error, 'aria-current': r.filter === pattern && 'true' },
      errorLine(r) || 'none given'),
    h('div.mono.line', { title: r.error }, distinctLine(r, all)));
  const reasons = all => [['Count', r => count(r.count), 'number'], ['Reason', r => badge(r.reason, 'bad')],
    ['Error', r => errorLink(r, all), 'wide'],
    ['Queue', failedIn, 'brief.wrap'], ['First', r => relative(r.first)], ['Last', r => relative(r.last)], ['', r => buttons(() => ({ pattern: r.filter }))]];
  const failure = d => [d.flow_cancelled && [badge('cancelled', 'warn'), ' '], errorText(d) || mono(d.reason)];
  const origin = d => [traceLink(d.origin || d.dead_letter), ' ',
    h('div.line', {}, d.group ? groupLink(d.group) : d.subscription && queueLink(d.subscription))];
  const letters = [['Message and queue', origin, 'origin'], ['Attempts', d => d.attempts, 'number'], ['Died', d => relative(d.died)],
    keyColumn(view), ['Error and value', d => outcomeCell(d, failure(d)), 'wide']];
  const deaths = () => view.get(path`/topics/${topic}/queues/${ownQueue}`, { partial: true })
    .then(q => ({ total: q.counts.dead, kept: q.dead_letter !== '-' }), () => undefined);
  // If the queue in the search has no letters, it may be mistyped, so this looks for queues that have some.
  const loadReasons = async () => {
    const list = await view.get(`${target}/reasons`, { queue, group, contains, match, by: 'pattern', partial: true });
    if (list.total === 0 && ownQueue && !searches) return { ...list, died: await deaths() };
    if (list.total > 0 || queue === ownQueue) return list;
    const sample = await view.get(target, { contains, match, limit: 50, partial: true });
    return { ...list, others: [...new Set(sample.dead_letters.map(d => d.subscription).filter(Boolean))].sort() };
  };
  const emptyText = ({ others, died, topics_without_queue: unqueued }) => {
    if (unqueued) return `The messages in ${unqueued.join(', ')} count as dead letters only once that topic has a queue named dead-letters.`;
    if (died?.total > 0) {
      const fate = died.kept ? 'Their letters were redriven, dropped or removed.' : 'It keeps no dead letters.';
      return `There are no dead letters. This queue has had ${plural(died.total, 'dead job')}. ${fate}`;
    }
    if (others?.length) return `No dead letter of ${queue} matches. Queues with dead letters include ${others.join(', ')}.`;
    return contains || match || group ? 'No dead letter matches.' : 'There are no dead letters.';
  };
  // A new search may not find the selected error, which would then hide all its matches.
  const clearsPattern = h('input', { type: 'hidden', name: 'pattern' });
  return [
    view.filters('Search', field('Error, key or value contains', 'contains', { value: contains }), headerField(view), !ownQueue && field('Queue', 'queue', { value: queue }),
      !ownQueue && field('Group', 'group', { value: group }), clearsPattern),
    view.live(3, loadReasons, list => [omitted(list),
      card(`${plural(list.total, searches ? 'matching dead letter' : 'dead letter')}${list.truncated || list.unavailable ? ' or more' : ''}`,
        table(reasons(list.reasons), list.reasons, orUnknown(list, emptyText(list))), list.total > 0 && buttons(() => ({}), searches ? ' all matches' : ' all'))], { costly: true }),
    view.live(3, () => view.get(target, { queue, group, pattern, contains, match, after, limit: 50, partial: true }), ({ dead_letters: list, next }) => {
      const shown = table([selection.column(list), ...letters], list, next ? 'No match among these letters. The next page continues the search.' : 'No dead letter matches.', letterDetail);
      return Boolean(list.length > 0 || pattern || after || next) &&
        card(pattern ? 'Messages with the selected error' : 'Messages', [list.length > 0 && selection.bar(buttons(() => ({ letters: selection.ids }), ' selected')), shown],
          pattern && link(view.href({ pattern: undefined, after: undefined }), 'Show all'), view.pager(next));
    }, { costly: true }),
  ];
}

export async function deadLettersPage(view, topic) {
  if (topic) return [heading(topic, [link('/dead-letters', 'Dead letters')]), deadLetterList(view, topic, await view.rights({ topic }))];
  const load = async () => (await getAll('/queues', 'queues', view.signal)).items
    .filter(q => holdsDeadLetters(q) && (unsettled(q) > 0 || q.unavailable)).sort((a, b) => unsettled(b) - unsettled(a));
  const columns = [['Dead-letter topic', q => link(path`/dead-letters/${q.topic}`, q.topic), 'wide'], ['Waiting', q => atLeast(q.unavailable, count(unsettled(q))), 'number'],
    ['Redriven or dropped', q => atLeast(q.unavailable, count(q.counts.acked)), 'number']];
  return [heading('Dead letters'), view.live(10, load, queues =>
    [omitted({ unavailable: queues.flatMap(q => q.unavailable ?? []) }), card('', table(columns, queues, 'There are no dead letters.'))], { scans: true })];
}
