// The account of a queue's last minute. The broker names its sections and lines, so this file knows none of them.
import { card, h, muted } from '../dom.js';
import { count } from '../format.js';

// lineRow shows a count, with a bar for its share of the section.
function lineRow({ label, count: n, unusual }, total) {
  const row = h(`li.${unusual ? 'warn' : 'accent'}`, {}, h('span', {}, label, unusual && h('small', {}, 'unusual')), h('b', {}, count(n)));
  row.style.setProperty('--share', `${total ? Math.max(1, (100 * n) / total) : 0}%`);
  return row;
}

function section({ name, title, total, lines }) {
  const counted = lines.filter(line => line.count > 0);
  const others = lines.filter(line => line.count === 0).map(line => line.label);
  return h('section', { 'data-name': name },
    h('h3', {}, h('span', {}, title), total !== undefined && h('b', {}, count(total))),
    counted.length > 0 && h('ul', {}, counted.map(line => lineRow(line, total))),
    others.length > 0 && h('p', {}, `None: ${others.join(' · ')}`));
}

function balance(title, { before, added, removed, now }, addedAs, removedAs) {
  const term = (sign, n, text) => [' ', h('span', {}, sign, h('b', {}, count(n)), ` ${text}`)];
  return h('p', {}, muted(title), term('', before, 'before'), term('+ ', added, addedAs), term('− ', removed, removedAs), term('= ', now, 'now'));
}

// lastMinute is the card for the activity of a queue. It is absent if an older release leads all partitions.
export function lastMinute({ last_minute: account, partitions }) {
  if (!account) return undefined;
  const partial = account.partitions < partitions ? `, in ${account.partitions} of ${partitions} partitions` : '';
  const least = account.seconds < 50 && account.partitions > 1 ? 'at least ' : ''; // after a change of leader, the other partitions cover more
  return h('div.account', {}, card('Last minute', [
    h('div.sections', {}, account.sections.map(section)),
    h('footer', {}, balance('Backlog', account.jobs, 'entered', 'left'), balance('With workers', account.leases, 'delivered', 'ended')),
  ], muted(`${least}${Math.round(account.seconds)} s${partial}`)));
}
