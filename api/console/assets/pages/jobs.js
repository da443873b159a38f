// The unsettled messages of a queue, and the actions on them.
import { boundAt, send } from '../api.js';
import { ask, badge, button, card, field, h, link, mono, note, notify, table } from '../dom.js';
import { address, count, plural, relative, time } from '../format.js';
import { headerField, keyColumn, searchContinues } from '../headers.js';
import { content, errorText, outcomeCell, preview, traceLink } from '../message.js';
import { omitted, orUnknown } from '../partial.js';
import { removalNotes, stateTones } from '../queue.js';
import { resendButton } from '../resend.js';
import { Selection } from '../selection.js';
import { rewind, withdrawRewind } from './rewind.js';

// Each action has a label, the right on the queue that it needs, its result, and the effect that the user must confirm.
const verbs = {
  retry: ['Retry now', 'create', 'made ready'],
  'dead-letter': ['Move to dead letters', 'delete', 'moved to the dead letters', 'will be moved to the dead letters, from where they can be redriven'],
  purge: ['Purge', 'delete', 'purged', 'will be discarded from this queue, without a dead letter'],
  cancel: ['Cancel jobs', 'delete', 'cancelled', 'will be cancelled in this queue'],
};

const operations = { 'dead-letter': 'deadLetterMessages', purge: 'purgeMessages', cancel: 'cancelMessages' };

const skipped = { ready: 'already ready', leased: 'leased by a worker', settled: 'already finished', missing: 'no longer in the queue' };

function report({ done, messages }, past) {
  const others = Map.groupBy(messages.filter(m => m.outcome !== 'done'), m => m.outcome);
  const notes = [...others].map(([outcome, list]) =>
    (outcome === 'failed' ? `${count(list.length)} not confirmed: ${list[0].detail}.` : `${count(list.length)} left alone: ${skipped[outcome]}.`));
  notify([`${plural(done, 'message')} ${past}.`, ...notes].join(' '), others.has('failed') ? 'bad' : others.size > 0 ? 'warn' : 'good');
}

async function act(view, target, selection, verb) {
  const [confirm, , past, effect] = verbs[verb];
  const messages = selection.ids;
  const sendBound = effect ? await boundAt(operations[verb], target) : send;
  const submit = () => sendBound('POST', `${target}/messages/${verb}`, { messages });
  const leased = verb === 'cancel' ? 'Running handlers are told to stop.' : 'Those that a worker holds are left alone.';
  const result = await (effect
    ? ask({ title: confirm, confirm, danger: true, submit, body: [note(`${plural(messages.length, 'message')} ${effect}. ${leased}`, 'warn')] })
    : submit());
  if (!result) return;
  report(result, past);
  selection.clear();
  view.refresh();
}

async function purgeAll(view, target) {
  const sendBound = await boundAt('purgeQueue', target);
  const { removal } = await sendBound('POST', `${target}/purge`, { preview: true });
  const name = decodeURIComponent(target.split('/').at(-1));
  const result = await ask({
    title: `Purge ${name}`, confirm: 'Purge all', danger: true,
    body: [(view.query.match || view.query.except) && note('The search by header or key does not limit this.', 'warn'),
      removalNotes(removal, 'The messages stay in the topic and in other queues, and delayed messages are kept.'),
      field("Type the queue's name to confirm", 'name', { required: true })],
    submit: typed => (typed.name === name ? sendBound('POST', `${target}/purge`, {}) : Promise.reject(new Error('The name does not match.'))),
  });
  if (!result) return;
  notify(`${plural(result.purged, 'message')} purged.`);
  view.refresh();
}

// status is a job's state, with the time of its next attempt or the worker that holds it.
const status = m => [badge(m.state, stateTones[m.state]), ' ',
  h('div.line.muted', { title: m.holder }, m.state === 'retrying' ? relative(m.until) : m.holder)];

const columns = (view, messages) => [
  ['Job', m => traceLink(address(m))],
  ['State', status, 'brief'],
  ...(messages.some(m => m.attempts) ? [['Attempts', m => m.attempts, 'number']] : []),
  keyColumn(view),
  [messages.some(m => m.error) ? 'Last error and value' : 'Value', m => outcomeCell(m, errorText(m)), 'wide'],
];

// exceptedKeys returns the keys that the list leaves out. The address has them as a JSON array, since a key can be any text.
function exceptedKeys(view) {
  try {
    return [JSON.parse(view.query.except ?? '[]')].flat();
  } catch {
    return [];
  }
}

// floodNote offers to leave out a key that has most of a page, because its backlog hides the jobs of other keys.
function floodNote(view, messages) {
  const sameKey = Map.groupBy(messages.filter(m => m.key), m => m.key);
  const flood = [...sameKey.values()].find(jobs => jobs.length > 1 && 2 * jobs.length > messages.length);
  if (!flood) return undefined;
  const except = JSON.stringify([...exceptedKeys(view), flood[0].key]);
  return note([`${count(flood.length)} jobs on this page have the key `, preview(flood[0], 'key'), '. ',
    link(view.href({ except, after: undefined }), 'Show the other keys')]);
}

const exceptedNote = (view, keys) => keys.length > 0 && note([`The jobs of ${plural(keys.length, 'key')} are left out. `,
  link(view.href({ except: undefined, after: undefined }), 'Show all keys')]);

export function jobList(view, target, lacks) {
  const { state, match, after } = view.query;
  const excepted = exceptedKeys(view);
  const detail = m => content(m, [['Published', m.timestamp && time(m.timestamp)], ['Last error', m.error && mono(m.error)], ['Worker', m.holder],
    [m.state === 'leased' ? 'Leased until' : 'Next attempt', m.until && time(m.until)]], resendButton(view, m, lacks));
  const selection = new Selection(address);
  const buttons = () => Object.entries(verbs).map(([verb, [label, right, , effect]]) =>
    button(label, () => act(view, target, selection, verb), { kind: effect && 'danger', denied: lacks('group', right) }));
  return [
    view.filters('Show', field('State', 'state', { value: state, choices: ['any', 'ready', 'leased', 'retrying'] }), headerField(view)),
    exceptedNote(view, excepted),
    view.live(5, () => view.get(`${target}/messages`, { state, match, except_key: excepted, after, limit: 50, partial: true }), ({ messages, next, unavailable }) => {
      const shown = [selection.column(messages), ...columns(view, messages)];
      const none = next ? searchContinues : orUnknown({ unavailable }, match || excepted.length > 0 ? 'No job matches.' : 'No job is in this state.');
      const bar = selection.bar(buttons());
      bar.hidden = messages.length === 0;
      return [omitted({ unavailable }), next && floodNote(view, messages), card('Unfinished jobs', [bar, table(shown, messages, none, detail)], view.pager(next),
        button('Rewind', () => rewind(view, target), { denied: lacks('group', 'delete') }),
        button('Withdraw rewind', () => withdrawRewind(view, target), { denied: lacks('group', 'delete') }),
        button('Purge all', () => purgeAll(view, target), { kind: 'danger', denied: lacks('group', 'delete') }))];
    }),
  ];
}
