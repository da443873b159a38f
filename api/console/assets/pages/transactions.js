// The open transactions at which the readers of a topic wait.
import { path } from '../api.js';
import { badge, card, muted, table } from '../dom.js';
import { count, relative } from '../format.js';
import { omitted, orUnknown } from '../partial.js';

const columns = [['Partition', t => t.partition], ['Transactional ID', t => t.id ?? muted('not shown'), 'wide.wrap'],
  ['State', t => (t.in_doubt ? badge('in doubt', 'bad') : badge('open', 'accent'))], ['Began', t => relative(t.began), 'number'],
  ['Readers wait at', t => count(t.offset), 'number'], ['Others open', t => count(t.others), 'number']];

export function transactionList(view, topic) {
  const load = async () => ({ ...await view.get(path`/topics/${topic}/open-transactions`, { partial: true }), loaded: Date.now() }); // so that the ages are redrawn
  return view.live(3, load, list => [omitted(list),
    card('Open transactions', table(columns, list.transactions, orUnknown(list, 'No reader waits for a transaction.')),
      list.transactions.length > 0 && muted('A transaction is aborted at its timeout, unless it is in doubt. To end one now, use millrace transactions end.'))]);
}
