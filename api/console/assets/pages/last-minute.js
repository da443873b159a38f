// The account of a queue's last minute. The broker names its sections and lines, so this file knows none of them.
import { card, empty, h, muted } from '../dom.js';
import { count } from '../format.js';

// lineRow shows a count, with a bar for its share of the section.
function lineRow({ label, count: n, unusual }, total) {
  const row = h(`li.${unusual ? 'warn' : 'accent'}`, {}, h('span', {}, label, unusual && h('small', {}, 'unusual')), h('b', {}, count(n)));
  row.style.setProperty('--share', `${total ? Math.max(1, (100 * n) / total) : 0}%`);
  return row;
}

// section leaves out the lines that are 0, and is absent if all are.
function section({ name, title, total, lines }) {
  const counted = lines.filter(line => line.count > 0);
  return counted.length > 0 && h('section', { 'data-name': name },
    h('h3', {}, h('span', {}, title), total !== undefined && h('b', {}, count(total))),
    h('ul', {}, counted.map(line => lineRow(line, total))));
}

function balance(title, { before, added, removed, now }, addedAs, removedAs) {
  const term = (sign, n, text) => [' ', h('span', {}, sign, h('b', {}, count(n)), ` ${text}`)];
  return before + added > 0 && h('p', {}, muted(title), term('', before, 'before'), term('+ ', added, addedAs), term('− ', removed, removedAs), term('= ', now, 'now'));
}

// lastMinute is the card for the activity of a queue. It is absent if no partition is measured.
export function lastMinute({ last_minute: account, partitions }) {
  if (!account) return undefined;
  const partial = account.partitions < partitions ? `, in ${account.partitions} of ${partitions} partitions` : '';
  const least = account.seconds < 50 && account.partitions > 1 ? 'at least ' : ''; // after a change of leader, the other partitions cover more
  const sections = account.sections.map(section).filter(Boolean);
  return h('div.account', {}, card('Last minute', sections.length === 0 ? empty('Nothing has happened, and no job waits.') : [
    h('div.sections', {}, sections),
    h('footer', {}, balance('Backlog', account.jobs, 'entered', 'left'), balance('With workers', account.leases, 'delivered', 'ended')),
  ], muted(`${least}${Math.round(account.seconds)} s${partial}`)));
}
