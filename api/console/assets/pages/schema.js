// The schema of a topic: its versions, and the dialogs that set and remove it.
import { bound, path, send } from '../api.js';
import { ask, badge, button, card, empty, facts, field, h, link, mono, note, notify, table } from '../dom.js';
import { count, plural, relative } from '../format.js';
import { atLeast, outageOf } from '../partial.js';

// indent formats JSON text without parsing its numbers, which JavaScript would round.
function indent(text) {
  let depth = 0;
  const line = () => `\n${'  '.repeat(depth)}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]/g, token => {
    if (token === '{' || token === '[') return (depth++, token + line());
    if (token === '}' || token === ']') return (depth--, line() + token);
    return { ',': `,${line()}`, ':': ': ' }[token] ?? token;
  });
}

const failureColumns = [['Message', f => (f.cron ? `schedule ${f.cron}` : `${f.partition}@${f.offset}`)], ['Path', f => mono(f.path)],
  ['Rule', f => f.rule], ['Detail', f => f.detail, 'wrap']];

// setSchema opens the editor with a draft, which has a schema and a mode.
async function setSchema(view, name, draft) {
  const target = path`/topics/${name}/schema`;
  const plan = await ask({
    title: `Set the schema of ${name}`, confirm: 'Check', readOnly: true,
    body: [field('JSON Schema', 'schema', { multiline: true, required: true, rows: 14, spellcheck: 'false', value: draft?.schema }),
      field('Mode', 'mode', { value: draft?.mode, choices: [['enforce', 'Enforce: refuse invalid messages'], ['warn', 'Warn: only count them']] })],
    submit: async (values, signal) => {
      const checking = send('POST', `${target}/check`, { schema: values.schema }, { changes: false, signal });
      const check = await checking.catch(error => {
        if (error.status !== 403) throw error;
      });
      return { values, check };
    },
  });
  if (!plan) return;
  const { values, check } = plan;
  const verdict = check ? `${plural(check.checked, 'recent message')} checked, ${count(check.failed)} failed.` : 'You may not read the topic, so no message was checked.';
  const gap = check?.incomplete_partitions;
  const doubtful = check?.failed !== 0 || gap > 0;
  const done = await ask({
    title: `Set the schema of ${name}`, confirm: 'Set', dismiss: 'Back', danger: doubtful && values.mode === 'enforce',
    body: [note(verdict, doubtful ? 'warn' : 'good'), ...(check?.warnings ?? []).map(text => note(text, 'warn')),
      gap > 0 && note(`The latest messages of ${plural(gap, 'partition')} were not checked: a transaction is open, or there is no leader.`, 'warn'),
      check?.failed > 0 && table(failureColumns, check.failures)],
    submit: () => send('PUT', target, values),
  });
  if (!done) return view.signal.aborted || setSchema(view, name, values);
  notify(done.changed ? `Version ${done.version} is in force.` : 'The schema is unchanged.');
  view.go(target);
}

async function removeSchema(view, name) {
  const target = path`/topics/${name}/schema`;
  const sendBound = await bound('deleteSchema', name);
  const done = await ask({
    title: `Remove the schema of ${name}`, confirm: 'Remove', danger: true,
    body: note('This removes all its versions. The topic then accepts any value.', 'warn'),
    submit: () => sendBound('DELETE', target),
  });
  if (!done) return;
  notify('The schema is removed.');
  view.go(target);
}

export function schemaView(view, name, denied) {
  const { version } = view.query;
  const load = () => view.get(path`/topics/${name}/schema`, { version }).catch(error => {
    if (error.code !== 'UNKNOWN_SCHEMA' || version) throw error;
    return null;
  });
  return view.live(10, () => Promise.all([load(), view.get(path`/topics/${name}`).then(outageOf)]), ([s, { unavailable }]) => {
    const set = button('Set schema', () => setSchema(view, name, s && { schema: indent(s.text), mode: s.mode }), { kind: 'primary', denied });
    if (!s) return card('Schema', empty('The topic has no schema, and accepts any value.'), set);
    const versions = Array.from({ length: s.latest - s.oldest + 1 }, (_, i) => s.latest - i);
    return card(`Version ${s.version}`, h('div.pad.content', {},
      facts([['Mode', badge(s.mode, s.mode === 'warn' ? 'warn' : 'good')], ['Set', relative(s.created)],
        s.version === s.latest ? ['Violations', atLeast(unavailable, count(s.violations))] : ['Replaced by', `version ${s.latest}`],
        ['Versions', versions.map(n => [n === s.version ? n : link(view.href({ version: n }), n), ' '])]]),
      h('pre', {}, indent(s.text)),
    ), set, button('Remove schema', () => removeSchema(view, name), { kind: 'danger', denied }));
  });
}
