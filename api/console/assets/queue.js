// What several pages know about a queue and its jobs.
import { path, withQuery } from './api.js';
import { badge, link, note } from './dom.js';
import { addressText } from './message.js';

export const unsettled = ({ counts, behind_transaction: held = 0 }) => counts.ready + counts.leased + counts.retrying + held;

// The broker keeps the letters of a dead-letter topic in a queue of this name.
export const holdsDeadLetters = queue => queue.name === 'dead-letters';

export const queueLink = (q, text = q.name) => link(path`/topics/${q.topic}/queues/${q.name}`, text);

export const stateTones = { ready: 'accent', leased: 'violet', waiting: 'violet', retrying: 'warn', acked: 'good', dead: 'bad' };

// The functions below take a job's status.

// stateBadge tells apart the outcomes that share a state.
export function stateBadge(job) {
  if (job.filtered) return badge('filtered');
  if (job.superseded_by) return badge('replaced');
  if (job.state === 'expired' && /^purged( by |$)/.test(job.error)) return badge('purged');
  return badge(job.state, stateTones[job.state]);
}

export const queuePath = job => path`/topics/${job.topic}/queues/${job.queue}`;

// position is a job's offset, or its ticket while it has none.
export const position = ({ offset, ticket }) => (offset === undefined ? { ticket } : { offset });

export const jobQuery = job => ({ partition: job.partition, topic_id: job.topic_id, ...position(job) });

export const jobName = job => `${job.topic}/${job.partition}${job.offset === undefined ? `#${job.ticket}` : `@${job.offset}`}`;

export const jobHref = (job, query) => withQuery('/job', { queue: job.queue, address: jobName(job), topic_id: job.topic_id, ...query });

export const jobLink = job => link(jobHref(job), addressText(jobName(job)));

// removalNotes shows the broker's preview of a purge or of a queue's deletion. kept says what the action leaves alone.
export const removalNotes = ({ summary, warnings }, kept) => [`${summary} ${kept}`, ...warnings].map(text => note(text, 'warn'));
