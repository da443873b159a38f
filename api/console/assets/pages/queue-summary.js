// What every tab of a queue shows first: its diagnosis, counts and filter.
import { path } from '../api.js';
import { h, link, mono, muted, tiles } from '../dom.js';
import { count, duration } from '../format.js';
import { atLeast } from '../partial.js';
import { diagnosisNote, queueDiagnosis } from './diagnosis.js';

function countTiles(target, q, { counts, unavailable }) {
  const incomplete = counts ? unavailable : q.partitions_measured < q.partitions;
  const tile = (label, n, href, tone) => [label, n === undefined ? '–' : link(href, atLeast(incomplete, count(n))), n > 0 && tone];
  const unlessZero = (label, n, ...rest) => n > 0 && tile(label, n, ...rest);
  const { ready, leased, retrying, dead } = counts ?? q;
  const transactions = path`/topics/${q.topic}/transactions`;
  return tiles(...[
    tile('Ready', ready, `${target}?state=ready`),
    tile('Leased', leased, `${target}?state=leased`),
    tile('Retrying', retrying, `${target}?state=retrying`, 'warn'),
    unlessZero('Behind a transaction', q.behind_transaction, transactions, 'warn'),
    q.behind_transaction > 0 && ['Transaction open for', duration(q.behind_transaction_seconds)],
    unlessZero('Wait for the filter', q.unexamined, `${target}/activity`),
    tile('Acked', counts?.acked, `${target}/finished?state=acked`),
    tile('Dead', dead, `${target}/dead-letters`),
    unlessZero('Expired', counts?.expired, `${target}/finished?state=expired`, q.expired_per_second && 'bad'),
    unlessZero('Purged', q.purged, `${target}/finished?state=expired`),
    unlessZero('Replaced', q.superseded, `${target}/finished?state=expired`),
    unlessZero('Cancelled', q.cancelled, `${target}/finished?state=cancelled`),
    unlessZero('Filtered', q.filtered, `${target}/finished?state=filtered`),
    q.skipped > 0 && ['Skipped', atLeast(incomplete, count(q.skipped))],
    ['Workers', link(`${target}/workers`, atLeast(q.partitions_measured < q.partitions, count(q.worker_count)))],
  ].filter(Boolean));
}

const filterLine = (target, match) =>
  match && h('p.queue-filter', { title: match }, muted('Takes only '), link(`${target}/settings`, mono(match)));

export function queueSummary(view, topic, name, lacks) {
  const target = path`/topics/${topic}/queues/${name}`;
  const load = async () => {
    // The counts include partitions that are not measured, but cannot be read without a quorum.
    const { counts, unavailable, match } = await view.get(target, { partial: true }).catch(() => ({}));
    return { q: { ...await view.get(`${target}/activity`), topic, name, dead: counts?.dead }, described: { counts, unavailable, match } };
  };
  return view.live(2, load, ({ q, described }) =>
    h('div.summary', {}, diagnosisNote(q, queueDiagnosis(view, q, lacks)), countTiles(target, q, described), filterLine(target, described.match)));
}
