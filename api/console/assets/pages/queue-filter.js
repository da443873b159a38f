// The filter of a queue.
import { boundAt, send } from '../api.js';
import { ask, button, card, field, h, mono, muted, note, notify } from '../dom.js';

const noFilter = '-';

async function changeFilter(view, target, match) {
  const sendBound = await boundAt('alterQueue', target);
  const help = 'One header and its values. A final * makes a value a prefix. Leave it empty to take every message.';
  const save = filter => sendBound('PATCH', target, { match: filter });
  let done = await ask({
    title: 'Edit the filter', confirm: 'Save',
    body: [
      field('Filter', 'match', { value: match, placeholder: 'type=order.refunded,payment.*', help }),
      note('Waiting jobs that do not match become dead letters. Only a rewind brings back a later message that the filter keeps out, even if you change the filter back. A worker that starts with a different filter is refused.', 'warn'),
    ],
    submit: async form => {
      const filter = form.match || noFilter;
      const { warning } = await send('PATCH', target, { match: filter, preview: true });
      return warning ? { unconfirmed: filter, warning } : save(filter);
    },
  });
  if (done?.unconfirmed) {
    const { unconfirmed, warning } = done;
    done = await ask({ title: 'Narrow the filter', confirm: 'Change', danger: true, body: note(warning, 'warn'), submit: () => save(unconfirmed) });
  }
  if (!done) return;
  notify(done.match ? 'The filter is saved.' : 'The queue has no filter now.');
  view.refresh();
  if (done.warning) await ask({ title: 'The filter is saved, with a warning', confirm: 'OK', body: note(done.warning, 'warn'), submit: () => true });
}

// filterCard shows the filter of the queue at target.
export function filterCard(view, target, denied) {
  const load = async () => ({ match: (await view.get(target, { partial: true })).match });
  return view.live(10, load, ({ match }) => {
    const text = match ? ['The queue takes only ', mono(match)] : muted('The queue takes every message.');
    const edit = button('Edit filter', () => changeFilter(view, target, match), { denied });
    return card('Filter', h('div.pad', {}, text), edit);
  });
}
