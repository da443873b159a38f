// The status of one job.
import { path, send, withQuery } from '../api.js';
import { ask, badge, button, card, empty, facts, field, h, link, mono, note, notify } from '../dom.js';
import { count, time } from '../format.js';
import { traceLink } from '../message.js';
import { stateTones } from './jobs.js';

export function statusCard(job, ...extras) {
  return card(['Now in ', link(path`/topics/${job.topic}/queues/${job.queue}`, job.queue)], h('div.pad', {}, facts([
    ['State', badge(job.state, stateTones[job.state])], ['Attempts', count(job.attempts)], ['Next attempt', job.next_attempt && time(job.next_attempt)],
    ['Worker', job.holder], ['Leased until', job.lease_until && time(job.lease_until)], ['Ended', job.ended_at && time(job.ended_at)],
    ['Superseded by', job.superseded_by && traceLink(`${job.topic}/${job.partition}@${job.superseded_by}`)],
    ['Last error', job.superseded_by ? undefined : job.error && mono(job.error)], ['Result', job.result && mono(job.result)],
    ['No result', job.result_error && mono(job.result_error)]])), ...extras);
}

async function cancel(view, target, { partition, offset, ticket, topic_id }) {
  const delayed = offset === undefined;
  const job = await ask({
    title: 'Cancel job', confirm: 'Cancel job', danger: true,
    body: note(delayed ? 'The job is delayed, so it is cancelled for every queue of the topic.' : 'The job ends in this queue. A running handler is told to stop.', 'warn'),
    submit: () => send('POST', `${target}/job/cancel`, { partition, topic_id, ...(delayed ? { ticket } : { offset }) }),
  });
  if (!job) return;
  if (job.state === 'cancelled') notify('The job is cancelled.');
  else notify(`The job was already ${job.state}.`, 'warn');
  view.refresh();
}

// jobLookup finds a job in the queue at target.
export function jobLookup(view, topic, target, lacks) {
  const { id, address } = view.query;
  const { of, ...place } = /^(?<of>[^/]+)\/(?<partition>\d+)(?:@(?<offset>\d+)|#(?<ticket>\d+))$/.exec(address?.trim())?.groups ?? {};
  const form = view.filters('Find', field('Message ID', 'id', { value: id }), field('or address or ticket', 'address', { value: address, placeholder: `${topic}/0@17` }));
  if (!id === !address) return [form, card('', empty('Name a job either by its message ID, or by its address or ticket.'))];
  if (address && of !== topic) return [form, note(`Write an address as ${topic}/0@17, or a ticket as ${topic}/0#4.`, 'warn')];
  const traceOf = ({ partition, offset, ticket }) => withQuery('/trace', { topic, partition, ...(offset === undefined ? { ticket } : { offset }) });
  const load = async () => {
    const job = await view.get(`${target}/job`, { id, ...place });
    place.topic_id = job.topic_id; // a refresh must not show a job of a new topic with the same name
    return job;
  };
  return [form, view.live(2, load, job => statusCard(job, link(traceOf(job), 'Show the trace'),
    !job.ended && button('Cancel job', () => cancel(view, target, job), { kind: 'danger', denied: lacks('group', 'delete') })))];
}
