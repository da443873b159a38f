// The tabs that explain a queue's backlog: its rates, its last minute and hour, and its workers.
import { Chart, followHistory } from '../chart.js';
import { badge, card, h, muted, table, tiles } from '../dom.js';
import { address, compact, count, duration, plural, sum } from '../format.js';
import { traceLink } from '../message.js';
import { atLeast } from '../partial.js';
import { lastMinute } from './last-minute.js';

function rates(q) {
  const incomplete = q.partitions_measured < q.partitions;
  const rate = n => atLeast(incomplete, compact(n));
  const drain = q.drain_seconds === 0 ? 'no backlog' : duration(q.drain_seconds);
  return tiles(['Published/s', rate(q.published_per_second)], ['Acked/s', rate(q.acked_per_second)], ['Failed/s', rate(q.failed_per_second), q.failed_per_second && 'warn'],
    ['Oldest ready job', atLeast(incomplete && q.ready, duration(q.oldest_ready_seconds))], ['Time in handler', duration(q.handler_seconds)], ['Time to drain', drain]);
}

function workerTable(topic, { workers, worker_count: present }) {
  const tones = { connected: 'good', polling: 'good', silent: 'warn' };
  const oldest = ({ oldest_lease: lease }) => lease && [traceLink(address({ topic, ...lease })), muted(` for ${duration(lease.age_seconds)}`)];
  const columns = [['Worker', w => [w.name || muted('unnamed'), w.clients > 1 && muted(` (${w.clients} clients)`)]], ['State', w => badge(w.state, tones[w.state])],
    ['Last seen', w => (w.last_seen_seconds < 1 ? 'now' : `${duration(w.last_seen_seconds)} ago`)], ['Holds', w => count(w.held), 'number'], ['Oldest lease', oldest],
    ['Acked', w => count(w.acked), 'number'], ['Failed', w => count(w.failed), 'number']];
  const none = 'No worker was seen in the last 15 minutes, or since the last restart or failover. Start one, and check that it names this topic and queue.';
  return card(plural(present, 'worker'), table(columns, workers, none), present > sum(workers, w => w.clients ?? 1) && muted(`The first ${workers.length}`));
}

export const queueWorkers = (view, topic, target) => view.live(2, () => view.get(`${target}/activity`), q => workerTable(topic, q));

export function queueActivity(view, target) {
  const charts = [
    new Chart('Backlog', [['Ready', 'accent', p => p.ready], ['Leased', 'violet', p => p.leased], ['Retrying', 'warn', p => p.retrying]], compact),
    new Chart('Jobs per second', [['Published', 'accent', p => p.published_per_second], ['Acked', 'good', p => p.acked_per_second], ['Failed', 'bad', p => p.failed_per_second]], compact),
  ];
  const load = async () => {
    const q = await view.get(`${target}/activity`);
    charts.forEach(chart => chart.add({ ...q, partial: q.partitions_measured < q.partitions }));
    return q;
  };
  return [
    view.live(2, load, q => [rates(q), lastMinute(q)]),
    h('div.columns', {}, charts.map(chart => chart.element)),
    followHistory(view, `${target}/history`, charts),
  ];
}
