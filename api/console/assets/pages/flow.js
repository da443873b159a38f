// A flow from one job on: its steps, their batches, and one page of parts.
import { withQuery } from '../api.js';
import { actions, badge, card, h, link, mono, muted, note, table } from '../dom.js';
import { bytes, count, parseAddress, plural, time } from '../format.js';
import { errorLine, traceLink } from '../message.js';
import { jobHref, jobLink, jobName, jobQuery, queuePath, stateTones } from '../queue.js';

const shownSteps = 200;
const shownParts = 20;
const shownText = 200; // characters of a result or an error

// The order in which a batch shows its parts' states: from ended to not begun.
const partStates = ['acked', 'settled', 'dead', 'expired', 'cancelled', 'retrying', 'leased', 'waiting', 'ready'];

const finalStates = ['acked', 'settled', 'expired', 'cancelled'];

function mayChange({ also, also_total: successors, batch }) {
  if (batch) return Object.keys(batch.states).some(state => !finalStates.includes(state));
  return successors > 0 && (also?.some(job => !job.ended) ?? true);
}

// flowLoader returns a function that loads the flow of a job. Only the last step, additional successors and
// batches with unfinished or dead parts can change,
// so it keeps the steps before those.
export function flowLoader(view) {
  let steps = [];
  let more = false;
  const loadSteps = async first => {
    const changing = steps.findIndex(mayChange);
    const kept = steps.slice(0, changing); // without one, all but the last
    const from = steps.at(changing)?.status ?? first;
    const finished = steps.length > 0 && from.state === 'acked' && !from.continued;
    if (finished) return;
    const fresh = await view.get(`${queuePath(from)}/job/flow`, { ...jobQuery(from), limit: shownSteps - kept.length, parts: 0 });
    steps = [...kept, ...fresh.steps];
    more = fresh.more;
  };

  // Parts are listed for the job's own batch, or else for the latest one.
  const loadParts = async () => {
    const own = Boolean(steps[0].batch);
    const of = own ? 0 : steps.findLastIndex(step => step.batch);
    if (of < 0) return undefined;
    const { state, after } = own ? view.query : {};
    const job = steps[of].status;
    const page = await view.get(`${queuePath(job)}/job/parts`, { ...jobQuery(job), returned: true, omit_result: true, unfinished_first: true, limit: shownParts, state, after });
    return { ...page, of, state, after };
  };

  return async job => {
    if (job.offset === undefined) return { steps }; // a delayed job has not run
    try {
      await loadSteps(job);
      return { steps, more, page: await loadParts() };
    } catch (error) { // such as a missing right on a later step's topic
      if (error.status === undefined) throw error;
      return { steps, more, failure: error.message };
    }
  };
}

// isRunning reports whether a flow has something to cancel.
export function isRunning({ steps, more }) {
  const last = steps.at(-1)?.status;
  if (!last) return false;
  const awaitsRedrive = last.state === 'dead' && !steps.at(-1).flow_cancelled;
  return Boolean(more) || !last.ended || awaitsRedrive || Boolean(last.continued && !last.parts?.cancelled);
}

const stateBadge = state => badge(state, stateTones[state]);

const excerpt = text => text && mono(text.length > shownText ? `${text.slice(0, shownText)}…` : text);

// outcome is what matters most about a job in its state.
function outcome(job) {
  if (job.progress) return mono(job.progress);
  if (job.state === 'delayed') return muted(`Due ${time(job.next_attempt)}`);
  if (job.state !== 'acked') return excerpt(errorLine(job));
  if (job.result_bytes && !job.result) return muted(`Result of ${bytes(job.result_bytes)}`);
  return excerpt(job.result ?? job.result_error);
}

const partColumns = [['Part', jobLink], ['Type', part => part.type], ['State', part => stateBadge(part.state)], ['Attempts', part => part.attempts, 'number'], ['', outcome, 'wide']];

function partList(job, { parts, next, state, after }) {
  const first = after && link(jobHref(job, { state }), '« First parts');
  const following = next && link(jobHref(job, { state, after: next }), 'Next parts »');
  return [h('div.parts', {}, table(partColumns, parts, state ? `No part is ${state}.` : 'There are no more parts.')), (first || following) && actions(first, following)];
}

// batchSummary shows the parts by state, as a bar and as links that list them.
function batchSummary({ status: job, batch }, page) {
  const states = partStates.filter(state => batch.states[state]);
  const segment = state => {
    const element = h(`i.${stateTones[state] ?? ''}`);
    element.style.flexGrow = batch.states[state];
    return element;
  };
  const filter = (state, text) =>
    h('a', { href: `#${jobHref(job, { state })}`, 'aria-current': Boolean(page) && page.state === state && 'true' }, text);
  const progress = batch.cancelled ? 'cancelled' : `${count(job.parts.ended)} ended`;
  return h('div.batch', {},
    h('div', {}, h('b', {}, `Batch of ${plural(batch.total, 'part')}`), muted(` · ${progress}`)),
    batch.total > 0 && [
      h('div.shares', { 'aria-hidden': 'true' }, states.map(segment)),
      h('div.legend', {}, filter(undefined, 'All parts'),
        states.map(state => h(`span.${stateTones[state] ?? ''}`, {}, filter(state, `${count(batch.states[state])} ${state}`)))),
      page && partList(job, page),
    ]);
}

const alsoColumns = [['Successor', jobLink], ['Queue', job => job.queue], ['Type', job => job.type],
  ['State', job => stateBadge(job.filtered ? 'filtered' : job.state)], ['', outcome, 'wide']];

// alsoList shows the successors other than the next step.
function alsoList({ also = [], also_total: total }) {
  return h('div.batch', {}, h('div', {}, h('b', {}, `Also ${plural(total, 'successor')}`)),
    h('div.parts', {}, table(alsoColumns, also, 'They are not stored yet, were removed, or need further rights.')));
}

// role says how a step follows from the one before it.
function role(previous) {
  if (!previous) return undefined;
  if (previous.batch) return 'callback';
  if (previous.status.continued) return undefined;
  return previous.status.superseded_by ? 'replacement' : 'redriven copy';
}

function stepItem(step, previous, number, page) {
  const job = step.status;
  const movesQueue = previous && previous.status.queue !== job.queue;
  const remarks = [role(previous), movesQueue && `in ${job.queue}`, job.attempts > 1 && plural(job.attempts, 'attempt'),
    step.flow_cancelled && 'a redrive skips it'];
  return h(`li.${stateTones[job.state] ?? ''}`, {},
    h('div.step', {}, h('b', {}, `${number}.`, step.type && ` ${step.type}`), jobLink(job), stateBadge(job.filtered ? 'filtered' : job.state),
      step.flow_cancelled && badge('cancelled', 'warn'), muted(remarks.filter(Boolean).join(' · '))),
    outcome(job), step.batch && batchSummary(step, page), step.also_total && alsoList(step));
}

// pendingItem stands for a step that is not stored yet, so that the flow does not look finished.
function pendingItem({ status: job, batch }, number) {
  const state = batch?.cancelled ? 'cancelled' : 'waiting';
  const unfinished = batch ? batch.total - job.parts.ended : 0;
  return h('li.pending', {}, h('div.step', {}, h('b', {}, `${number}. ${batch ? 'Callback' : 'Successor'}`), stateBadge(state),
    unfinished > 0 && muted(`for ${plural(unfinished, 'part')}`)));
}

// parentLink leads up. A parent in the same topic is in the same queue. In another, its trace lists the queues.
function parentLink({ parent, status: job }) {
  const sameTopic = parseAddress(parent)?.topic === job.topic;
  return sameTopic ? link(withQuery('/job', { queue: job.queue, address: parent, topic_id: job.topic_id }), parent) : traceLink(parent);
}

// flowCard draws a flow. It is absent for a job that is in none.
export function flowCard(job, { steps, more, page, failure }, ...extras) {
  const parent = steps[0]?.parent;
  if (!job.continued && !parent && steps.length < 2) return undefined;
  const last = steps.at(-1);
  const pending = last?.status.continued && !last.status.continued_by;
  return card('Flow', [
    failure && h('div.pad', {}, note(failure, 'bad')),
    h('ol.timeline.flow', {},
      parent && h('li.pending', {}, h('div', {}, 'Returned by ', parentLink(steps[0]))),
      steps.map((step, i) => stepItem(step, steps[i - 1], i + 1, page?.of === i ? page : undefined)),
      pending && pendingItem(last, steps.length + 1),
      more && h('li.pending', {}, link(jobHref(last.status), `Further steps, from ${jobName(last.status)} »`))),
  ], ...extras);
}
