// The busiest keys among the latest messages of a topic.
import { path } from '../api.js';
import { button, card, muted, note, table } from '../dom.js';
import { count, plural, time } from '../format.js';
import { preview } from '../message.js';
import { omitted, orUnknown } from '../partial.js';

const keyOf = k => (k.keyless ? muted('no key') : [preview(k, 'key', 256), k.truncated && muted('…')]);

const columns = [['Key', keyOf, 'wide'], ['Partition', k => k.partition ?? '–'],
  ['Messages', k => count(k.messages), 'number'], ['Share', k => `${(100 * k.share).toFixed(1)}%`, 'number']];

const rowsOf = ({ keys, messages, without_key: keyless }) =>
  (keyless > 0 ? [...keys, { keyless: true, messages: keyless, share: keyless / messages }] : keys);

const describe = s => `The latest ${plural(s.messages, 'message')}, from ${time(s.from)} to ${time(s.to)}, `
  + `with ${plural(s.distinct, 'key')}.`;

const held = ({ held_partitions: partitions }) => partitions.length > 0
  && note(`Open transactions hide the latest messages of these partitions: ${partitions.join(', ')}.`, 'warn');

// Counting reads messages, so it is repeated only on request.
export function keyList(view, topic) {
  const load = () => view.get(path`/topics/${topic}/keys`, { limit: 20, partial: true });
  return view.live(0, load, sample => [omitted(sample), held(sample), sample.messages > 0 && note(describe(sample)),
    card('Busiest keys', table(columns, rowsOf(sample), orUnknown(sample, 'The topic has no messages.')),
      button('Count again', () => view.refresh(), { kind: 'small' }))]);
}
