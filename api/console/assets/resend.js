// Sending a stored message again.
import { publishLine } from './api.js';
import { confirmNewTopic } from './confirm.js';
import { ask, button, field, note, notify } from './dom.js';
import { address } from './format.js';
import { asLine, isReadable } from './message.js';
import { moveLetters } from './pages/dead-letters.js';

const idHeader = 'x-message-id';
const maxEditedLength = 64 << 10;

// These headers say that a redrive, a flow or a job has made the message, which is not true of the copy.
const originHeaders = ['x-redriven', 'x-flow-parent', 'x-flow-origin', 'x-parts', 'x-batch', 'x-emitted-by'];

async function resend(view, m) {
  const has = name => m.headers.some(header => header.name === name);
  const editor = m.value?.length <= maxEditedLength && field('Value', 'value', { value: m.value, multiline: true });
  const submit = async ({ topic, partition, id, value = m.value }) => {
    const line = { ...asLine(m), value };
    line.headers = line.headers.filter(({ name }) => !originHeaders.includes(name) && !(name === idHeader && id === 'remove'));
    if (partition) line.partition = Number(partition);
    await confirmNewTopic(view, topic.trim());
    // The broker deduplicates only a line with the field id, whatever its headers are.
    return { topic: topic.trim(), ...await publishLine(topic.trim(), line) };
  };
  const stored = await ask({
    title: `Send ${address(m)} again`, confirm: 'Send', submit,
    body: [
      note("This publishes a new message with the same key, value, headers and priority. All of the topic's queues and groups can receive it.", 'warn'),
      m.state === 'dead' && note('A dead letter of this job stays. If it is redriven too, the job runs twice.', 'warn'),
      has('x-flow-parent') && note('This job is a step of a flow. The copy does not belong to that flow.', 'warn'),
      has('x-batch') && note("This job is the callback of a batch. The copy cannot read the results of the batch's parts.", 'warn'),
      field('Topic', 'topic', { value: m.topic, required: true }),
      field('Partition', 'partition', { type: 'number', min: 0, placeholder: 'by key', help: `The original is in partition ${m.partition}.` }),
      has(idHeader) && field('Message ID', 'id', { choices: [['keep', 'Keep it'], ['remove', 'Remove it']],
        help: 'The broker stores the copy either way. A handler that records IDs skips it unless you remove the ID.' }),
      editor,
    ],
  });
  if (!stored) return;
  notify(`Published as ${address(stored)}.`);
  view.refresh();
}

// The broker's headers come first in a dead letter.
const isDeadLetter = m => m.headers[0]?.name === 'x-origin-topic' && m.headers.some(({ name }) => name === 'x-dead-at');

// resendButton is for a message with its topic, partition and offset. A dead letter is redriven instead, because its
// copy would be a second letter for the same job.
export function resendButton(view, m, lacks) {
  if (!isReadable(m)) return undefined;
  const options = { kind: 'small', denied: lacks('topic', 'write') };
  if (isDeadLetter(m)) return button('Redrive', () => moveLetters(view, m.topic, 'redrive', { letters: [address(m)] }), options);
  return button('Send again', () => resend(view, m), options);
}
