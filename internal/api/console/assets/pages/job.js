// The status of one job.
import { path, withQuery } from '../api.js';
import { badge, card, empty, facts, field, h, link, mono, note } from '../dom.js';
import { count, time } from '../format.js';
import { stateTones } from './jobs.js';

export function statusCard(job, ...extras) {
  return card(['Now in ', link(path`/topics/${job.topic}/queues/${job.queue}`, job.queue)], h('div.pad', {}, facts([
    ['State', badge(job.state, stateTones[job.state])], ['Attempts', count(job.attempts)], ['Next attempt', job.next_attempt && time(job.next_attempt)],
    ['Worker', job.holder], ['Leased until', job.lease_until && time(job.lease_until)], ['Ended', job.ended_at && time(job.ended_at)],
    ['Last error', job.error && mono(job.error)], ['Result', job.result && mono(job.result)]])), ...extras);
}

// jobLookup finds a job in the queue at target.
export function jobLookup(view, topic, target) {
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
  return [form, view.live(2, load, job => statusCard(job, link(traceOf(job), 'Show the trace')))];
}
