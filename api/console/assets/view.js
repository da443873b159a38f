// View is the lifetime of one page: its URL, requests and timers.
import { get, withQuery } from './api.js';
import { actions, button, fill, formValues, h, link, muted, note, stack } from './dom.js';
import { time } from './format.js';

// Lists that the broker makes by reading all topics refresh by themselves only up to this many topics.
const maxScannedTopics = 100;
// In seconds. A load is also slow when the broker waits for a failed node, and then a current list matters most.
const maxScanPause = 15;
const maxCostlyPause = 30;
// In seconds. After a load has taken so long, a region says how old its content is.
const slowLoad = 5;

export class View {
  #controller = new AbortController();
  #loaders = [];
  #manyTopics;

  constructor(hash) {
    const at = hash.includes('?') ? hash.indexOf('?') : hash.length;
    this.path = hash.slice(1, at) || '/';
    this.query = Object.fromEntries(new URLSearchParams(hash.slice(at + 1)));
    this.signal = this.#controller.signal;
  }

  close() { this.#controller.abort(); }

  get(target, query) { return get(target, query, this.signal); }

  // href is this page with some query parameters changed.
  href(changes) { return withQuery(this.path, { ...this.query, ...changes }); }

  // go shows a page, also if it is the current one.
  go(href) {
    if (location.hash === `#${href}`) dispatchEvent(new Event('hashchange'));
    else location.hash = href;
  }

  // rights returns a function that gives a right's name if the user lacks it on a topic, group or the cluster.
  async rights(names) {
    const { rights } = await this.get('/me', names);
    return (resource, right) => (rights[resource].includes(right) ? undefined : right);
  }

  // live returns a region that shows render(await load()). It loads again every so many seconds while the tab is
  // visible, or with seconds = 0 only after an error or refresh. It is not redrawn while a row's details are open.
  // With scans, a slow load makes the pause longer, to 100 times its duration or maxScanPause,
  // and a broker with many topics is read again only on request.
  // With costly, a slow load makes the pause longer in the same way, up to maxCostlyPause.
  // A region that may be out of date says so, unless its content is fixed.
  live(seconds, load, render, { scans = false, costly = false, fixed = false } = {}) {
    const region = stack(h('p.empty', { 'aria-busy': 'true' }, 'Loading…'));
    let shown, shownAt, age, timer, latest = 0;
    const showAge = (reason = '') => {
      age?.remove();
      age = actions(muted(`As of ${time(shownAt)}. ${reason}`), button('Refresh', () => run(true), { kind: 'small' }));
      if (shown && !fixed) region.prepend(age);
    };
    const run = async (forced = false) => {
      clearTimeout(timer);
      const turn = ++latest;
      const slow = setTimeout(() => turn === latest && showAge('The broker is slow to answer.'), slowLoad * 1000);
      let pause = seconds;
      try {
        if (forced || !document.hidden) {
          const began = performance.now();
          const [data, manual] = await Promise.all([load(), scans && this.#hasManyTopics()]);
          if (turn !== latest) return;
          const rest = (performance.now() - began) / 10;
          if (scans) pause = manual ? 0 : Math.max(pause, Math.min(rest, maxScanPause));
          if (costly) pause = Math.max(pause, Math.min(rest, maxCostlyPause));
          const text = JSON.stringify([data]);
          const heldBack = text !== shown && !forced && region.querySelector('.detail');
          if (heldBack) showAge('It has changed, but is not redrawn while a row is open.');
          else {
            age?.remove();
            if (text !== shown) fill(region, render(data));
            [shown, shownAt] = [text, new Date()];
            if (!pause || (costly && pause > maxScanPause)) showAge();
          }
        } else pause ||= 2;
      } catch (error) {
        if (this.signal.aborted || turn !== latest) return;
        if (error.status === undefined) console.error(error);
        if (error.status === 0 && shown) showAge('The broker does not answer.');
        else shown = void fill(region, note(error.message, error.status === 403 ? '' : 'bad'));
        pause = error.status === 0 || error.status >= 500 ? 2 : Math.min(seconds * 5, 30);
      } finally {
        clearTimeout(slow);
      }
      if (pause && !this.signal.aborted) timer = setTimeout(run, pause * 1000);
    };
    this.signal.addEventListener('abort', () => clearTimeout(timer));
    this.#loaders.push(run);
    run(true);
    return region;
  }

  #hasManyTopics() {
    return (this.#manyTopics ??= this.get('/topics', { limit: 1 }).then(list => list.total > maxScannedTopics, () => false));
  }

  // refresh reloads every live region, after a change.
  refresh() { this.#loaders.forEach(run => run(true)); }

  // filters is a form whose values become the page's query.
  filters(label, ...fields) {
    const onsubmit = event => {
      event.preventDefault();
      this.go(this.href({ ...formValues(event.target), after: undefined }));
    };
    return h('form.filters', { onsubmit }, fields, h('button', { type: 'submit' }, label));
  }

  // pager links to the first and the next page of a list.
  pager(next) {
    return (next || this.query.after) && actions(
      this.query.after && link(this.href({ after: undefined }), '« First page'),
      next && link(this.href({ after: next }), 'Next page »'));
  }
}
