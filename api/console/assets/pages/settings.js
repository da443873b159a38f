// The settings of a topic or a queue.
import { boundAt, send } from '../api.js';
import { actions, ask, button, card, facts, field, mono, muted, note, notify, table } from '../dom.js';
import { sentence } from '../format.js';

const warningsOf = preview => [...(preview.removal?.warnings ?? []), preview.warning].filter(Boolean);

// changeWarnings returns what a change of a topic or a queue would remove. If that is unknown, it fails, and so does the change.
const changeWarnings = (target, settings) => send('PATCH', target, { settings, complete: false, preview: true }).then(warningsOf);

// settingsTable shows the settings of kind "topic" or "queue" of the object at target.
export async function settingsTable(view, kind, target, denied) {
  const specs = (await view.get('/settings'))[kind];
  const edit = async (spec, value) => {
    const sendBound = await boundAt(kind === 'queue' ? 'alterQueue' : 'alterTopic', target);
    // A change of the revision alone must not reset the other settings.
    const save = settings => sendBound('PATCH', target, { settings, complete: false });
    let done = await ask({
      title: `Change ${spec.name}`, confirm: 'Save',
      body: [muted(spec.description), facts([['Now', value], ['Allowed', spec.values]]), field('New value', 'value', { value, choices: spec.choices, required: true }),
        spec.warning && note(spec.warning, 'warn')],
      submit: async form => {
        const settings = { [spec.name]: form.value };
        const warnings = await changeWarnings(target, settings);
        return warnings.length > 0 ? { unconfirmed: settings, warnings } : save(settings);
      },
    });
    if (done?.unconfirmed) {
      const { unconfirmed, warnings } = done;
      done = await ask({
        title: `Change ${spec.name} to ${unconfirmed[spec.name]}`, confirm: 'Change', danger: true,
        body: warnings.map(text => note(sentence(text), 'warn')),
        submit: () => save(unconfirmed),
      });
    }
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
