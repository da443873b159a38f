// The settings of a topic or a queue.
import { boundAt } from '../api.js';
import { actions, ask, button, card, facts, field, mono, muted, note, notify, table } from '../dom.js';

const warnings = {
  partitions: 'Adding partitions moves keys to other partitions, and cannot be undone.',
  retention: 'A shorter retention removes older messages within seconds, also unsettled ones.',
  retention_bytes: 'A lower limit removes the oldest messages within seconds, also unsettled ones.',
  cleanup: 'Compaction removes all but the latest message of each key.',
  ttl: 'Queues stop delivering messages that are older than this.',
  latest: 'Turning this on discards all but the newest ready job of each key.',
  retain: 'Turning this off removes the unsettled jobs that are older than the retention within seconds, and the results of such jobs.',
  backoff_frees_key: 'Turning this on lets later jobs of a key run before one that waits for a retry.',
  inherit_key: 'Turning this on makes new parts of a batch share one key, so ordered and key_in_flight limit how many run at once.',
};

// settingsTable shows the settings of kind "topic" or "queue" of the object at target.
export async function settingsTable(view, kind, target, denied) {
  const specs = (await view.get('/settings'))[kind];
  const edit = async (spec, value) => {
    const sendBound = await boundAt(kind === 'queue' ? 'alterQueue' : 'alterTopic', target);
    const done = await ask({
      title: `Change ${spec.name}`, confirm: 'Save',
      body: [muted(spec.description), facts([['Now', value], ['Allowed', spec.values]]), field('New value', 'value', { value, choices: spec.choices, required: true }),
        warnings[spec.name] && note(warnings[spec.name], 'warn')],
      submit: form => sendBound('PATCH', target, { settings: { [spec.name]: form.value } }),
    });
    if (!done) return;
    notify(`${spec.name} is now ${done.settings[spec.name] ?? spec.default}.`);
    view.refresh();
  };
  return view.live(10, async () => (await view.get(target, { partial: kind === 'queue' || undefined })).settings, settings => {
    const valueOf = spec => settings[spec.name] ?? spec.default;
    return card('', table([['Setting', s => mono(s.name)], ['Value', valueOf], ['Meaning', s => muted(s.description), 'wide.wrap'],
      ['', s => actions(button('Change', () => edit(s, valueOf(s)), { denied }))]], specs));
  });
}
