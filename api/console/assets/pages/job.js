// One job: its status and its flow.
import { path, send, withQuery } from '../api.js';
import { ask, button, card, empty, facts, field, fill, h, heading, link, mono, note, notify } from '../dom.js';
import { bytes, count, parseAddress, plural, time } from '../format.js';
import { traceLink, valueViewer } from '../message.js';
import { jobLink, jobName, jobQuery, position, queuePath, stateBadge } from '../queue.js';
import { flowCard, flowLoader, isRunning } from './flow.js';

// jobResult shows a job's result. A large or binary one is loaded on request.
export function jobResult(view, job) {
  if (job.result || !job.result_bytes) return job.result && mono(job.result);
  const load = async () => {
    const whole = await view.get(`${queuePath(job)}/job`, jobQuery(job));
    const result = { value: whole.result, value_base64: whole.result_base64 };
    fill(holder, whole.result || whole.result_base64 ? valueViewer(result) : note(whole.result_error, 'warn'));
  };
  const holder = h('div.content', {}, h('div', {}, button(`Show ${bytes(job.result_bytes)}`, load, { kind: 'small' })));
  return holder;
}

const batchText = ({ total, ended, cancelled }) =>
  (cancelled ? `${plural(total, 'part')}, cancelled` : `${count(ended)} of ${plural(total, 'part')} ended`);

function continuation({ continued, continued_by: next, parts }) {
  if (!continued || parts?.cancelled) return undefined;
  if (next) return jobLink(next);
  return parts && parts.ended < parts.total ? 'its callback, when all parts have ended' : 'a job that is not stored yet, or cannot be found';
}

export function statusCard(view, job, ...extras) {
  return card(['Now in ', link(queuePath(job), job.queue)], h('div.pad', {}, facts([
    ['State', stateBadge(job)], ['Filtered', job.filtered && "It did not match the queue's filter, and has not run."],
    ['Progress', job.progress && mono(job.progress)],
    ['Attempts', count(job.attempts)], ['Next attempt', job.next_attempt && time(job.next_attempt)],
    ['Worker', job.holder], ['Leased until', job.lease_until && time(job.lease_until)], ['Ended', job.ended_at && time(job.ended_at)],
    ['Superseded by', job.superseded_by && traceLink(`${job.topic}/${job.partition}@${job.superseded_by}`)],
    ['Last error', job.superseded_by ? undefined : job.error && mono(job.error)], ['Result', jobResult(view, job)],
    ['No result', job.result_error && mono(job.result_error)],
    ['Batch', job.parts && batchText(job.parts)], ['Continued by', continuation(job)]])), ...extras);
}

function cancelEffect(job) {
  if (job.continued) return 'The current step ends, or the unfinished parts of its batch and the callback. So do all other successors. Running handlers are told to stop.';
  if (job.state === 'dead') return 'A redrive skips its dead letter from now on. Other parts of a batch and its callback still run.';
  return 'The job ends in this queue. A running handler is told to stop.';
}

function cancelButton(view, job, lacks) {
  const noun = job.continued ? 'flow' : 'job';
  const cancel = async () => {
    const after = await ask({
      title: `Cancel the ${noun} ${jobName(job)}`, confirm: `Cancel ${noun}`, danger: true,
      body: note(cancelEffect(job), 'warn'),
      submit: () => send('POST', `${queuePath(job)}/job/cancel`, jobQuery(job)),
    });
    if (!after) return;
    if (after.state === 'cancelled') notify(`The ${noun} is cancelled.`);
    else notify(`The ${noun} was already ${after.state}.`, 'warn');
    view.refresh();
  };
  return button(`Cancel ${noun}`, cancel, { kind: 'danger', denied: lacks('group', 'delete') });
}

// liveJob shows the job that selector names in the queue at target.
function liveJob(view, target, selector, lacks) {
  const loadFlow = flowLoader(view);
  const load = async () => {
    const job = await view.get(`${target}/job`, { ...selector, omit_result: true });
    // A refresh must show this job, also if its ID is used again or a new topic has the same name.
    // A delayed job keeps its ID, which chooses among the messages of its ticket.
    selector = job.offset === undefined ? { ...selector, topic_id: job.topic_id } : jobQuery(job);
    return { job, flow: await loadFlow(job) };
  };
  return view.live(2, load, ({ job, flow }) => {
    const trace = withQuery('/trace', { topic: job.topic, partition: job.partition, ...position(job) });
    const awaitsRedrive = job.state === 'dead' && flow.steps.length === 1 && !flow.steps[0].flow_cancelled;
    return [statusCard(view, job, link(trace, 'Show the trace'), (!job.ended || awaitsRedrive) && cancelButton(view, job, lacks)),
      flowCard(job, flow, job.continued && isRunning(flow) && cancelButton(view, job, lacks))];
  });
}

// jobLookup finds a job in the queue at target.
export function jobLookup(view, topic, target, lacks) {
  const { id, address } = view.query;
  const form = view.filters('Find', field('Message, task or result ID', 'id', { value: id }), field('or address or ticket', 'address', { value: address, placeholder: `${topic}/0@17` }));
  if (!id === !address) return [form, card('', empty('Name a job either by its ID, or by its address or ticket.'))];
  return [form, liveJob(view, target, { id, address }, lacks)];
}

// jobPage is where the links of a flow lead.
export async function jobPage(view) {
  const { queue, address, topic_id } = view.query;
  const { topic, ...place } = parseAddress(address) ?? {};
  if (!topic || !queue) return note('This page needs a queue, and the address or ticket of a job.', 'bad');
  const target = queuePath({ topic, queue });
  const lacks = await view.rights({ topic, group: queue });
  return [heading(address, [link('/queues', 'Queues'), link(path`/topics/${topic}`, topic), link(target, queue)]),
    liveJob(view, target, { ...place, topic_id }, lacks)];
}
