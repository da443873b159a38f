// The flows that have unfinished steps in a queue.
import { withQuery } from '../api.js';
import { card, h, link, table } from '../dom.js';
import { count, relative, time } from '../format.js';
import { addressText, traceLink } from '../message.js';
import { omitted, orUnknown } from '../partial.js';

// openFlowList refreshes only on request, because each page reads the queue's backlog.
export function openFlowList(view, target, queue) {
  const columns = [
    ['Current job', f => link(withQuery('/job', { queue, address: f.job }), addressText(f.job))],
    ['Type', f => f.type, 'wide'],
    ['First job', f => traceLink(f.first)],
    ['Started', f => h('span', { title: time(f.started) }, relative(f.started))],
    ['Step', f => count(f.step), 'number'],
    ['Unsettled', f => count(f.unsettled), 'number'],
    ['Delayed', f => count(f.delayed), 'number'],
    ['Batches', f => count(f.batches), 'number'],
  ];
  const load = () => view.get(`${target}/flows`, { after: view.query.after, limit: 50, partial: true });
  return view.live(0, load, page => [
    omitted(page),
    card('Open flows, oldest first', table(columns, page.flows, orUnknown(page, 'No flow has an unfinished step in this queue.')),
      view.pager(page.next)),
  ]);
}
