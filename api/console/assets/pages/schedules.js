// The recurring schedules of all topics.
import { path, send } from '../api.js';
import { actions, ask, badge, button, card, empty, field, h, heading, link, mono, muted, note, notify, table, valueOf } from '../dom.js';
import { address, count, plural, relative, time } from '../format.js';
import { content } from '../message.js';

// A page shows so many schedules, and a search examines so many replies of up to 1,000 for it.
const pageSize = 200;
const searchedReplies = 50;

const cursorOf = s => `${s.topic}/${s.name}`;

const targetOf = s => path`/topics/${s.topic}/cron/${s.name}`;
const hasMessage = s => 'headers' in s;
const moment = at => (at ? h('span', { title: time(at) }, relative(at)) : muted('–'));

// definition is the body that would store a schedule unchanged.
const definition = ({ cron, zone, missed, lane, key, key_base64, value, value_base64, headers }) =>
  ({ cron, zone, missed, priority: lane ?? 'normal', key: key ?? undefined, key_base64, value: value ?? undefined, value_base64, headers });

// edit sends only the fields that the user changed on top of the current definition, so that binary data, line ends and
// the changes of others survive.
async function edit(view, s) {
  const target = targetOf(s);
  const before = definition(await view.get(target));
  const textField = (label, name, options) => (before[`${name}_base64`] === undefined
    ? field(label, name, { value: before[name] ?? '', ...options })
    : muted(`The ${name} is binary, and is kept.`));
  const body = [field('When', 'cron', { value: before.cron, required: true, help: 'Five cron fields, as in 0 9 * * MON-FRI, or @daily, or @every 10m.' }),
    field('Time zone', 'zone', { value: before.zone, placeholder: 'UTC' }),
    field('Missed runs', 'missed', { value: before.missed, choices: [['latest', 'Run the latest'], ['all', 'Run all'], ['skip', 'Skip']] }),
    field('Priority', 'priority', { value: before.priority, choices: ['critical', 'high', 'normal', 'low', 'background'] }),
    textField('Key', 'key'), textField('Value', 'value', { multiline: true })];
  const changed = body.flatMap(e => [...e.querySelectorAll('[name]')]).map(control => {
    const first = control.value;
    return () => (control.value === first ? {} : { [control.name]: control.name === 'key' ? control.value || undefined : valueOf(control) });
  });
  return ask({
    title: `Edit ${s.name} of ${s.topic}`, confirm: 'Save',
    body: [body, muted('Its headers and a pause are kept. A change makes you its owner.')],
    submit: async () => (await send('PUT', target, Object.assign(definition(await view.get(target)), ...changed.map(of => of())))).schedule,
  });
}

async function runNow(s) {
  const published = await ask({
    title: `Run ${s.name} now`, confirm: 'Run',
    body: note(`This publishes its message to ${s.topic} once. The schedule does not change.`),
    submit: () => send('POST', `${targetOf(s)}/run`, {}),
  });
  if (published) notify(`Published ${address({ topic: s.topic, ...published })}.`);
}

const detail = s => {
  const entries = [['Problem', s.problem], ['Next run', s.next_times[0] && time(s.next_times[0])], ['Last run', s.last && time(s.last)],
    ['Missed runs', s.missed], ['Skipped', count(s.skipped)], ['Partition', s.partition], ['Owner', s.owner], ['Revision', s.revision]];
  return content(s, entries);
};

export async function schedulesPage(view) {
  const text = (view.query.contains ?? '').toLowerCase();
  const matches = s => `${s.topic}/${s.name}`.toLowerCase().includes(text);
  const rights = new Map();

  const load = async () => {
    const found = { schedules: [], unavailable: [], next: view.query.after };
    for (let n = 0; n === 0 || (n < searchedReplies && found.next && found.schedules.length < pageSize); n++) {
      const page = await view.get('/cron', { limit: text ? 1000 : pageSize, after: found.next });
      found.schedules.push(...page.schedules.filter(matches));
      found.unavailable.push(...page.unavailable);
      found.next = page.next;
    }
    if (found.schedules.length > pageSize) {
      found.schedules.length = pageSize;
      found.next = cursorOf(found.schedules.at(-1));
    }
    for (const { topic } of found.schedules) if (!rights.has(topic)) rights.set(topic, await view.rights({ topic }));
    return found;
  };

  const change = (s, action) => async () => {
    const result = await action();
    if (result) notify(`${s.name} ${result.paused ? 'is paused' : result.next_times[0] ? `runs next ${relative(result.next_times[0])}` : 'has no next run'}.`);
    view.refresh();
  };
  const buttons = s => {
    const denied = rights.get(s.topic)?.('topic', 'write');
    const deniedMessage = denied ?? (hasMessage(s) ? undefined : 'read');
    return actions(button(s.paused ? 'Resume' : 'Pause', change(s, () => send('POST', `${targetOf(s)}/${s.paused ? 'resume' : 'pause'}`, {})), { denied }),
      button('Edit', change(s, () => edit(view, s)), { denied: deniedMessage }),
      button('Run now', () => runNow(s), { denied: deniedMessage }));
  };
  const names = s => [s.name, ' ', h('div', {}, muted('of\u00a0'), link(path`/topics/${s.topic}`, s.topic)), !s.paused && s.problem && h('div.error', {}, s.problem)];
  const columns = [['Schedule and topic', names, 'wide.wrap'], ['When', s => [mono(s.cron), ' ', !s.cron.startsWith('@every') && muted(s.zone)], 'brief.wrap'],
    ['State', s => (s.paused ? badge('paused', 'warn') : s.problem ? badge('blocked', 'bad') : badge('active', 'good'))],
    ['Next run', s => moment(s.next_times[0])], ['Last run', s => moment(s.last)], ['Runs', s => count(s.fired), 'number'], ['', buttons]];
  return [
    heading('Schedules'),
    view.filters('Search', field('Name contains', 'contains', { value: view.query.contains })),
    // A search can read many replies, so it is repeated only on request.
    view.live(text ? 0 : 5, load, ({ schedules, unavailable, next }) => [
      unavailable.length > 0 && note(`The schedules of ${unavailable.join(', ')} could not be read.`, 'warn'),
      text && next && note(`The search has reached ${next}, and continues on the next page.`),
      card(plural(schedules.length, 'schedule'), schedules.length > 0 ? table(columns, schedules, undefined, detail)
        : empty(text ? 'No schedule matches.' : next || view.query.after ? 'This page has no schedules.' : 'There are no recurring schedules. millrace cron set creates one.'), view.pager(next)),
    ], { scans: !text }),
  ];
}
