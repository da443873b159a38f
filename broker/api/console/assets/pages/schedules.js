// The recurring schedules of all topics.
import { path, send } from '../api.js';
import { actions, ask, badge, button, card, empty, field, h, heading, link, mono, muted, note, notify, table } from '../dom.js';
import { address, count, plural, relative, time } from '../format.js';
import { content } from '../message.js';
import { unreadable } from '../partial.js';

// Only so many topics with schedules are read again while the page is open.
const refreshedTopics = 20;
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
async function edit(view, target) {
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
    return () => (control.value === first ? {} : { [control.name]: control.name === 'key' ? control.value || undefined : control.value });
  });
  return ask({
    title: 'Edit the schedule', confirm: 'Save', body: [body, muted('Its headers and a pause are kept. A change makes you its owner.')],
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
  const byTopic = new Map();
  const rights = new Map();
  let scan, turn = 0, stale = [];

  // startOf is the name after which this page shows a topic's schedules.
  const startOf = topic => (view.query.after?.startsWith(`${topic}/`) ? view.query.after.slice(topic.length + 1) : undefined);

  const readAll = async () => {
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
    for (const [topic, list] of Map.groupBy(found.schedules, s => s.topic)) byTopic.set(topic, list);
    for (const topic of found.unavailable) byTopic.set(topic, []);
    return found;
  };
  // readAgain reads one reply of a topic. What a search has found beyond that stays as it is.
  const readAgain = async topic => {
    const down = unreadable((await view.get(path`/topics/${topic}`)).partitions[0]);
    scan.unavailable = [...scan.unavailable.filter(name => name !== topic), ...(down ? [topic] : [])];
    const { schedules, next } = down ? { schedules: [] } : await view.get(path`/topics/${topic}/cron`, { limit: text ? 1000 : pageSize, after: startOf(topic) });
    const onThisPage = s => !scan.next?.startsWith(`${topic}/`) || cursorOf(s) <= scan.next;
    const beyond = next ? byTopic.get(topic).filter(s => s.name > next) : [];
    byTopic.set(topic, [...schedules.filter(s => matches(s) && onThisPage(s)), ...beyond]);
  };
  const readTopic = topic => readAgain(topic).catch(error => (error.status === 404 || error.status === 403 ? byTopic.delete(topic) : Promise.reject(error)));
  // The page is read once. After that the cost does not depend on the number of topics or schedules.
  const load = async () => {
    const topics = [...byTopic.keys()];
    const some = Array.from({ length: Math.min(topics.length, refreshedTopics) }, () => topics[turn++ % topics.length]);
    for (const topic of new Set([...stale.splice(0), ...some])) await readTopic(topic);
    scan ??= await readAll();
    for (const topic of [...byTopic.keys()].filter(topic => !rights.has(topic)).slice(0, 100)) rights.set(topic, await view.rights({ topic }));
    return { schedules: [...byTopic.values()].flat(), now: Date.now() };
  };

  const change = (s, action) => async () => {
    const result = await action();
    if (result) notify(`${s.name} ${result.paused ? 'is paused' : result.next_times[0] ? `runs next ${relative(result.next_times[0])}` : 'has no next run'}.`);
    if (result) byTopic.set(s.topic, (byTopic.get(s.topic) ?? []).map(shown => (shown.name === s.name ? result : shown)));
    stale.push(s.topic);
    view.refresh();
  };
  const buttons = s => {
    const denied = rights.get(s.topic)?.('topic', 'write');
    const deniedMessage = denied ?? (hasMessage(s) ? undefined : 'read');
    return actions(button(s.paused ? 'Resume' : 'Pause', change(s, () => send('POST', `${targetOf(s)}/${s.paused ? 'resume' : 'pause'}`, {})), { denied }),
      button('Edit', change(s, () => edit(view, targetOf(s))), { denied: deniedMessage }),
      button('Run now', () => runNow(s), { denied: deniedMessage }));
  };
  const columns = [['Schedule', s => s.name], ['Topic', s => link(path`/topics/${s.topic}`, s.topic)], ['When', s => [mono(s.cron), ' ', !s.cron.startsWith('@every') && muted(s.zone)], 'wide'],
    ['State', s => (s.paused ? badge('paused', 'warn') : s.problem ? badge('blocked', 'bad') : badge('active', 'good'))],
    ['Next run', s => moment(s.next_times[0])], ['Last run', s => moment(s.last)], ['Runs', s => count(s.fired), 'number'], ['', buttons]];
  return [
    heading('Schedules'),
    view.filters('Search', field('Name contains', 'contains', { value: view.query.contains })),
    view.live(5, load, ({ schedules }) => [
      scan.unavailable.length > 0 && note(`The schedules of ${scan.unavailable.join(', ')} could not be read.`, 'warn'),
      text && scan.next && note(`The search has reached ${scan.next}, and continues on the next page.`),
      card(plural(schedules.length, 'schedule'), schedules.length > 0 ? table(columns, schedules, undefined, detail)
        : empty(text ? 'No schedule matches.' : scan.next || view.query.after ? 'This page has no schedules.' : 'There are no recurring schedules. millrace cron set creates one.'), view.pager(scan.next)),
    ]),
  ];
}
