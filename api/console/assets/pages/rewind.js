// Rewinding a queue: a position, its preview, the confirmation, and the withdrawal.
import { boundAt, send } from '../api.js';
import { askCounted } from '../confirm.js';
import { ask, field, note, notify, table } from '../dom.js';
import { count, plural, timeHelp, understoodTime } from '../format.js';

const columns = [['Partition', p => p.partition], ['From offset', p => count(p.from), 'number'],
  ['Finished, at most', p => count(p.messages), 'number'], ['Waiting', p => count(p.waiting), 'number']];

function rewindNotes(plan) {
  const filter = plan.match ? `, through the filter ${plan.match}` : '';
  return [plan.time && note(understoodTime(plan.time)),
    note(`This replays at most ${plural(plan.messages, 'finished message')}${filter}. Their handlers run again, even if the jobs were purged. Cancelled jobs do not run.`, 'warn'),
    plan.waiting > 0 && note(`It also restarts ${plural(plan.waiting, 'waiting job')} at once, with all attempts.`, 'warn'),
    plan.partitions.some(p => p.truncated) && note('Earlier messages have been removed, and cannot be replayed.', 'warn'),
    plan.running > 0 && note(`The queue has ${plural(plan.running, 'running job')}. A partition starts no other job until its running ones have ended, and replays those too.`, 'warn'),
    table(columns, plan.partitions)];
}

export async function rewind(view, target) {
  const { name } = await view.get(target);
  const title = `Rewind ${name}`;
  const plan = await ask({
    title, confirm: 'Preview', readOnly: true,
    body: [field('To', 'to', { required: true, help: `start, an offset, -15m or ${timeHelp}` })],
    submit: async ({ to }) => {
      const sendBound = await boundAt('rewindQueue', target);
      return { to, sendBound, ...await sendBound('POST', `${target}/rewind`, { to, preview: true }) };
    },
  });
  if (!plan) return;
  const to = plan.time ?? plan.to; // "-15m" would move after the preview
  const request = fields => plan.sendBound('POST', `${target}/rewind`, { to, ...fields });
  const result = await askCounted({
    title, confirm: 'Rewind', typedName: { of: 'queue', name },
    plan, preview: () => request({ preview: true }), describe: rewindNotes, countOf: ({ total }) => total,
    unlimited: 'Jobs that workers start until you confirm run again too. To prevent that, pause the queue first.',
    submit: limit => request({ at_most: limit }),
  });
  if (!result) return;
  const restarted = result.waiting > 0 ? `, and restarting ${plural(result.waiting, 'waiting job')}` : '';
  notify(`Replaying at most ${plural(result.messages, 'message')}${restarted}.`);
  view.refresh();
}

export async function withdrawRewind(view, target) {
  const { name } = await view.get(target);
  const sendBound = await boundAt('withdrawRewind', target);
  const plan = await send('POST', `${target}/withdraw-rewind`, { preview: true });
  if (plan.waiting === 0 && plan.messages === 0) {
    notify('The queue has no rewind to withdraw.');
    return;
  }
  const result = await ask({
    title: `Withdraw the rewind of ${name}`, confirm: 'Withdraw', danger: true,
    body: [plan.waiting > 0 && note(`The replay will not begin in ${plural(plan.waiting, 'partition')}.`),
      plan.messages > 0 && note(`${plural(plan.messages, 'finished job')} will not run again.`, 'warn'),
      note('Leased, unfinished and new jobs stay in the queue.')],
    submit: () => sendBound('POST', `${target}/withdraw-rewind`, {}),
  });
  if (!result) return;
  notify('The rewind is withdrawn.');
  view.refresh();
}
