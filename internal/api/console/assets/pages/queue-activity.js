// What explains a queue's backlog: the broker's diagnosis, its last minute and hour and the workers.
import { Chart, followHistory } from '../chart.js';
import { badge, card, h, link, muted, table, tiles } from '../dom.js';
import { address, compact, count, duration, plural, sum } from '../format.js';
import { traceLink } from '../message.js';
import { atLeast } from '../partial.js';
import { lastMinute } from './last-minute.js';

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

// diagnosisNote is the diagnosis at the top of a page.
export function diagnosisNote(activity) {
  const [label, tone] = stateOf(activity);
  return h(`p.note.diagnosis.${tone}`, {}, badge(label, tone), h('span', {}, activity.diagnosis, activity.job && [' ', traceLink(activity.job, 'Trace the job')]));
}

function figures(q) {
  const incomplete = q.partitions_measured < q.partitions;
  const rate = n => atLeast(incomplete, compact(n));
  const drain = q.drain_seconds === 0 ? 'no backlog' : duration(q.drain_seconds);
  return [
    diagnosisNote(q),
    lastMinute(q),
    tiles(['Published/s', rate(q.published_per_second)], ['Acked/s', rate(q.acked_per_second)], ['Failed/s', rate(q.failed_per_second), q.failed_per_second && 'warn'],
      ['Oldest ready job', atLeast(incomplete && q.ready, duration(q.oldest_ready_seconds))], ['Time in handler', duration(q.handler_seconds)], ['Time to drain', drain]),
  ];
}

function workerTable(topic, { workers, worker_count: present }) {
  const tones = { connected: 'good', polling: 'good', silent: 'warn' };
  const oldest = ({ oldest_lease: lease }) => lease && [traceLink(address({ topic, ...lease })), muted(` for ${duration(lease.age_seconds)}`)];
  const columns = [['Worker', w => [w.name || muted('unnamed'), w.clients > 1 && muted(` (${w.clients} clients)`)]], ['State', w => badge(w.state, tones[w.state])],
    ['Last seen', w => (w.last_seen_seconds < 1 ? 'now' : `${duration(w.last_seen_seconds)} ago`)], ['Holds', w => count(w.held), 'number'], ['Oldest lease', oldest],
    ['Acked', w => count(w.acked), 'number'], ['Failed', w => count(w.failed), 'number']];
  return h('div.workers', {}, card(plural(present, 'worker'), table(columns, workers, 'No worker was seen in the last 15 minutes, or since the last restart or failover.'),
    present > sum(workers, w => w.clients ?? 1) && muted(`The first ${workers.length}`)));
}

export function queueActivity(view, topic, target) {
  const charts = [
    new Chart('Backlog', [['Ready', 'accent', p => p.ready], ['Leased', 'violet', p => p.leased], ['Retrying', 'warn', p => p.retrying]], compact),
    new Chart('Jobs per second', [['Published', 'accent', p => p.published_per_second], ['Acked', 'good', p => p.acked_per_second], ['Failed', 'bad', p => p.failed_per_second]], compact),
  ];
  const columns = h('div.columns', {}, charts.map(chart => chart.element));
  const load = async () => {
    // The counts include partitions that an older release leads, but cannot be read without a quorum.
    const [q, { counts, unavailable }] = await Promise.all([view.get(`${target}/activity`), view.get(target, { partial: true }).catch(() => ({}))]);
    charts.forEach(chart => chart.add({ ...q, partial: q.partitions_measured < q.partitions }));
    const incomplete = counts ? unavailable : q.partitions_measured < q.partitions;
    const known = Object.entries(counts ?? { ready: q.ready, leased: q.leased, retrying: q.retrying });
    return { q, counts: Object.fromEntries(known.map(([name, n]) => [name, atLeast(incomplete, count(n))])) };
  };
  return [
    view.live(2, load, ({ q, counts: c }) => [figures(q),
      tiles(['Ready', c.ready], ['Leased', c.leased], ['Retrying', c.retrying, q.retrying && 'warn'],
        ...(q.behind_transaction ? [['Behind a transaction', count(q.behind_transaction), 'warn'], ['Transaction open for', duration(q.behind_transaction_seconds)]] : []),
        ...(q.unexamined ? [['Wait for the filter', count(q.unexamined)]] : []),
        ['Acked', c.acked ?? '–'], ...(q.filtered ? [['Of these filtered', count(q.filtered)]] : []),
        ['Dead', link(`${target}/dead-letters`, c.dead ?? '–')], ['Expired', c.expired ?? '–', q.expired_per_second && 'bad'],
        ...(q.cancelled || q.superseded ? [['Of these cancelled', count(q.cancelled)], ['Of these replaced', count(q.superseded)]] : [])),
      columns, workerTable(topic, q)]),
    followHistory(view, `${target}/history`, charts),
  ];
}
