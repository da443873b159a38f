// What several pages know about a queue.
import { path } from './api.js';
import { link } from './dom.js';

export const unsettled = ({ counts }) => counts.ready + counts.leased + counts.retrying;

// The broker keeps the letters of a dead-letter topic in a queue of this name.
export const holdsDeadLetters = queue => queue.name === 'dead-letters';

export const queueLink = (q, text = q.name) => link(path`/topics/${q.topic}/queues/${q.name}`, text);
