// The finished jobs of a queue, with their results.
import { card, field, h, link, mono, muted, table } from '../dom.js';
import { address, bytes, relative, time } from '../format.js';
import { headerField, keyColumn, searchContinues } from '../headers.js';
import { addressText, content, errorText, outcomeCell, traceLink } from '../message.js';
import { omitted, orUnknown } from '../partial.js';
import { jobHref, stateBadge } from '../queue.js';
import { resendButton } from '../resend.js';
import { jobResult } from './job.js';

const states = [['', 'any but filtered'], 'acked', 'dead', ['expired', 'expired, purged or replaced'], 'cancelled', 'filtered'];

function outcome(job) {
  if (job.result) return mono(job.result.slice(0, 200));
  if (job.result_bytes) return muted(`a result of ${bytes(job.result_bytes)}`);
  if (job.result_error) return h('span.mono.error', {}, `no result: ${job.result_error}`);
  if (job.continued) return link(jobHref(job), 'continued in a flow');
  return job.state !== 'acked' && errorText(job);
}

const columns = view => [
  ['Job', j => link(jobHref(j), addressText(address(j)))],
  ['State', stateBadge],
  ['Ended', j => h('span', { title: time(j.ended_at) }, relative(j.ended_at))],
  ['Attempts', j => j.attempts, 'number'],
  keyColumn(view),
  ['Result or error, and value', j => outcomeCell(j, outcome(j)), 'wide'],
];

export function finishedList(view, target, lacks) {
  const { state, match, after } = view.query;
  const detail = j => content(j, [['Published', j.timestamp && time(j.timestamp)], ['Ended', j.ended_at && time(j.ended_at)], ['Result', jobResult(view, j)],
    ['No result', j.result_error && mono(j.result_error)], ['Last error', j.error && mono(j.error)], ['Trace', traceLink(address(j))]], resendButton(view, j, lacks));
  const load = () => view.get(`${target}/finished`, { state, match, after, limit: 50, partial: true });
  return [
    view.filters('Show', field('State', 'state', { value: state, choices: states }), headerField(view)),
    view.live(after ? 0 : 10, load, ({ jobs: items, next, unavailable }) => {
      const jobs = items.map(({ status, ...message }) => ({ ...status, ...message }));
      const none = next ? searchContinues : orUnknown({ unavailable }, state || match || after ? 'No finished job matches.' : 'The topic holds no job that this queue has finished.');
      return [omitted({ unavailable }), card('Finished jobs', table(columns(view), jobs, none, detail), view.pager(next))];
    }),
  ];
}
