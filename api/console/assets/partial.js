// How pages say that they leave out unavailable partitions.
import { note } from './dom.js';
import { plural } from './format.js';

const shownTopics = 5;

// omitted is the note for the field unavailable of a response.
export function omitted({ unavailable = [] }) {
  const names = [...new Set(unavailable.map(u => `${u.partitions.length === 1 ? 'partition' : 'partitions'} ${u.partitions.join(', ')} of ${u.topic}`))];
  const rest = names.length > shownTopics ? `; and partitions of ${plural(names.length - shownTopics, 'more topic')}` : '';
  return names.length > 0 && note(`Unavailable, and left out below: ${names.slice(0, shownTopics).join('; ')}${rest}.`, 'warn');
}

// atLeast marks a figure that is incomplete.
export const atLeast = (incomplete, text) => (incomplete ? `≥\u00a0${text}` : text);

// atMost marks a figure that is an upper bound.
export const atMost = (bound, text) => (bound ? `at most ${text}` : text);

// orUnknown replaces the text of an empty list whose response leaves out partitions.
export const orUnknown = ({ unavailable }, none) => (unavailable?.length ? 'The available partitions have none.' : none);

// A partition that failed while it was open still has its figures.
export const unreadable = partition => partition.state === 'failed' && partition.end === 0;

// outageOf gives a topic the field unavailable that lists have.
export function outageOf(topic) {
  const partitions = topic.partitions.filter(unreadable).map(p => p.partition);
  return partitions.length > 0 ? { unavailable: [{ topic: topic.name, partitions }] } : {};
}
