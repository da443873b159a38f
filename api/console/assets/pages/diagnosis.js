// The broker's diagnosis of a queue or group, with links to its remedies.
import { path, send } from '../api.js';
import { badge, button, h, link } from '../dom.js';
import { traceLink } from '../message.js';
import { withdrawRewind } from './rewind.js';

// states has the label and the tone of each kind of diagnosis.
const states = {
  idle: ['Idle', 'good'], healthy: ['Healthy', 'good'], unusual: ['Unusual', 'warn'], measuring: ['Measuring', 'accent'], draining: ['Draining', 'accent'],
  behind: ['Behind', 'warn'], falling_behind: ['Falling behind', 'bad'], stalled: ['Stalled', 'bad'], failing: ['Failing', 'bad'],
  no_worker: ['No worker', 'bad'], paused: ['Paused', 'warn'], dead_letters: ['Dead letters', 'bad'], unavailable: ['Unavailable', 'bad'],
  expiring: ['Expiring', 'bad'], job_failing: ['Job failing', 'warn'], snoozed: ['Snoozed', 'accent'], no_member: ['No member', 'bad'],
  refusing: ['Refusing', 'bad'], hanging: ['Hanging', 'bad'], repeating: ['Repeating', 'warn'], dying: ['Dying', 'bad'], discarding: ['Discarding', 'accent'],
};

export const stateOf = ({ state }) => states[state] ?? ['Unknown', 'warn'];

// diagnosisBadge is the diagnosis of a queue or group in a list.
export const diagnosisBadge = activity => activity && h('span', { title: activity.diagnosis }, badge(...stateOf(activity)));

// remedies names, for each state of a queue, the places where a user can find the cause or remove it.
const remedies = {
  no_worker: ['workers'], behind: ['workers', 'settings'], falling_behind: ['workers', 'settings'], stalled: ['running', 'workers'], hanging: ['running'],
  failing: ['retrying'], job_failing: ['retrying'], repeating: ['retrying'], snoozed: ['retrying'], dying: ['dead'], expiring: ['expired', 'settings'],
  discarding: ['activity'], unusual: ['activity'], refusing: ['topic'], paused: ['resume'], dead_letters: ['letters'], unavailable: ['cluster'], unknown: ['cluster'],
};

function remedyLinks(view, q, target, lacks) {
  const resume = () => send('POST', `${target}/resume`, {}).then(() => view.refresh());
  const dead = link(`${target}/finished?state=dead`, 'Show the dead jobs');
  const failedJobsAreDead = q.state === 'failing' && q.dead > 0;
  const places = {
    workers: link(`${target}/workers`, 'Check the workers'),
    settings: link(`${target}/settings`, 'Change the settings'),
    running: link(`${target}?state=leased`, 'Show the running jobs'),
    retrying: q.retrying > 0 ? link(`${target}?state=retrying`, 'Show the retrying jobs') : failedJobsAreDead && dead,
    dead,
    expired: link(`${target}/finished?state=expired`, 'Show the expired jobs'),
    activity: link(`${target}/activity`, 'Show the last minute'),
    topic: link(path`/topics/${q.topic}/settings`, "Check the topic's settings"),
    letters: link(path`/dead-letters/${q.topic}`, 'Redrive or drop them'),
    cluster: link('/cluster', 'Check the cluster'),
    resume: button('Resume the queue', resume, { kind: 'small', denied: lacks('group', 'create') }),
  };
  return [
    ...(remedies[q.state] ?? []).map(name => places[name]),
    q.job && traceLink(q.job, 'Trace the job'),
    q.behind_transaction > 0 && link(path`/topics/${q.topic}/transactions`, 'Show the transaction'),
    q.unmatched_values?.length > 0 && link(`${target}/settings`, 'Edit the filter'),
  ];
}

// sentence is the diagnosis with a link or a button in place of each command that it quotes.
function sentence(view, q, target, lacks) {
  const replacements = {
    health: link('/', 'the overview'),
    'cron ls': link('/schedules', 'Schedules'),
    'dlq ls': link(`${target}/dead-letters`, 'the tab Dead letters'),
    'jobs flows': link(`${target}/flows`, 'Flows'),
    'queues rewind': button('Withdraw rewind', () => withdrawRewind(view, target), { kind: 'small', denied: lacks('group', 'delete') }),
  };
  let parts = [q.diagnosis];
  for (const { name, text } of q.commands ?? []) {
    const at = parts.findIndex(part => typeof part === 'string' && part.includes(text));
    if (at < 0 || !replacements[name]) continue;
    const [before, ...after] = parts[at].split(text);
    parts = parts.toSpliced(at, 1, before, replacements[name], after.join(text));
  }
  return parts;
}

// queueDiagnosis is the diagnosis of the queue q, which has its topic, its name and the figures of its activity.
// Without lacks, the buttons are enabled and the broker checks the rights.
export function queueDiagnosis(view, q, lacks = () => undefined) {
  const target = path`/topics/${q.topic}/queues/${q.name}`;
  return [sentence(view, q, target, lacks), ' ', h('span.remedies', {}, remedyLinks(view, q, target, lacks))];
}

// diagnosisNote is the diagnosis at the top of a page.
export function diagnosisNote(activity, text = activity.diagnosis) {
  const [label, tone] = stateOf(activity);
  return h(`p.note.diagnosis.${tone}`, {}, badge(label, tone), h('span', {}, text));
}
