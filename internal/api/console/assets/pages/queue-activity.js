// What explains a queue's backlog: the broker's diagnosis, its figures, the last hour and the workers.
import { Chart, followHistory } from '../chart.js';
import { badge, card, h, link, muted, table, tiles } from '../dom.js';
import { address, compact, count, duration, plural } from '../format.js';
import { traceLink } from '../message.js';

// states has the label and the tone of each kind of diagnosis.
const states = {
  idle: ['Idle', 'good'], healthy: ['Healthy', 'good'], measuring: ['Measuring', 'accent'], draining: ['Draining', 'accent'],
  behind: ['Behind', 'warn'], falling_behind: ['Falling behind', 'bad'], stalled: ['Stalled', 'bad'], failing: ['Failing', 'bad'],
  no_worker: ['No worker', 'bad'], paused: ['Paused', 'warn'], dead_letters: ['Dead letters', 'bad'], unavailable: ['Unavailable', 'bad'],
};

export const stateOf = ({ state }) => states[state] ?? ['Unknown', 'warn'];

function figures(q) {
  const [label, tone] = stateOf(q);
  const drain = q.drain_seconds === 0 ? 'no backlog' : duration(q.drain_seconds);
  return [
    h(`p.note.diagnosis.${tone}`, {}, badge(label, tone), h('span', {}, q.diagnosis)),
    tiles(['Published/s', compact(q.published_per_second)], ['Acked/s', compact(q.acked_per_second)], ['Failed/s', compact(q.failed_per_second), q.failed_per_second && 'warn'],
      ['Oldest ready job', duration(q.oldest_ready_seconds)], ['Time in handler', duration(q.handler_seconds)], ['Time to drain', drain]),
  ];
}

function workerTable(topic, { workers, worker_count: present }) {
  const tones = { connected: 'good', polling: 'good', silent: 'warn' };
  const oldest = ({ oldest_lease: lease }) => lease && [traceLink(address({ topic, ...lease })), muted(` for ${duration(lease.age_seconds)}`)];
  const columns = [['Worker', w => w.name || muted('unnamed')], ['State', w => badge(w.state, tones[w.state])],
    ['Last seen', w => (w.last_seen_seconds < 1 ? 'now' : `${duration(w.last_seen_seconds)} ago`)], ['Holds', w => count(w.held), 'number'], ['Oldest lease', oldest],
    ['Acked', w => count(w.acked), 'number'], ['Failed', w => count(w.failed), 'number']];
  return h('div.workers', {}, card(plural(present, 'worker'), table(columns, workers, 'No worker was seen in the last 15 minutes.'),
    present > workers.length && muted(`The first ${workers.length}`)));
}

export function queueActivity(view, topic, target) {
  const charts = [
    new Chart('Backlog', [['Ready', 'accent', p => p.ready], ['Leased', 'violet', p => p.leased], ['Retrying', 'warn', p => p.retrying]], compact),
    new Chart('Jobs per second', [['Published', 'accent', p => p.published_per_second], ['Acked', 'good', p => p.acked_per_second], ['Failed', 'bad', p => p.failed_per_second]], compact),
  ];
  const columns = h('div.columns', {}, charts.map(chart => chart.element));
  const load = async () => {
    // The counts include partitions that an older release leads, but cannot be read while one has no leader.
    const [q, { counts }] = await Promise.all([view.get(`${target}/activity`), view.get(target).catch(() => ({}))]);
    charts.forEach(chart => chart.add({ ...q, partial: q.partitions_measured < q.partitions }));
    return { q, counts: counts ?? { ready: q.ready, leased: q.leased, retrying: q.retrying } };
  };
  return [
    view.live(2, load, ({ q, counts: c }) => [figures(q),
      tiles(['Ready', count(c.ready)], ['Leased', count(c.leased)], ['Retrying', count(c.retrying), c.retrying && 'warn'],
        ['Acked', count(c.acked)], ['Dead', link(`${target}/dead-letters`, count(c.dead))], ['Expired', count(c.expired)]),
      columns, workerTable(topic, q)]),
    followHistory(view, `${target}/history`, charts),
  ];
}
