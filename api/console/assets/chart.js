// Line charts of the broker's history and of live samples.
import { card, fill, h, muted, svg } from './dom.js';
import { duration } from './format.js';

const spans = [1, 4, 10, 30, 60].map(minutes => minutes * 60_000); // ms
const step = 30; // seconds between two points of the broker's history
const gap = 1500 * step; // ms without a sample that interrupt a line

// roundUp returns the next 1, 2 or 4 times a power of base, so that half of it is a round number too.
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * [1, 2, 4, 10, 20, 40, 100, 200, 400, base].find(step => step * unit >= value);
}

// followHistory keeps charts filled with the history at target. It returns a region that explains dotted lines.
export function followHistory(view, target, charts) {
  const load = async () => {
    const { points } = await view.get(target);
    charts.forEach(chart => chart.setHistory(points));
    return points.some(p => p.partial);
  };
  return view.live(step, load, partial => partial && muted('A dotted line lacks the share of a node that was down or has restarted.'));
}

// Chart plots up to an hour. Each of series is [label, tone, valueOf], where valueOf takes a point and may return
// undefined for a gap. A point may have a time, and be partial. format turns a value into text.
export class Chart {
  #history = [];
  #live = [];
  #legend = h('div.legend');
  #plot;

  constructor(title, series, format, { base = 10, least = 2 } = {}) {
    Object.assign(this, { series, format, base, least });
    this.#plot = svg('svg', { class: 'plot', role: 'img', 'aria-label': title });
    this.element = card(title, this.#plot, this.#legend);
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
  }

  #sample(point) {
    return { at: point.time ? Date.parse(point.time) : Date.now(), partial: point.partial, values: this.series.map(([, , valueOf]) => valueOf(point)) };
  }

  setHistory(points) {
    this.#history = points.map(point => this.#sample(point));
    this.#draw();
  }

  // add appends a live point, which replaces the history's points around its time.
  add(point) {
    const sample = this.#sample(point);
    this.#live = [...this.#live.filter(s => s.at < sample.at && s.at > sample.at - spans.at(-1)), sample];
    this.#draw();
  }

  #draw() {
    const watched = ({ at }) => this.#live.some(s => s.at > at - step * 500 && s.at < at + 1000);
    const all = [...this.#history.filter(s => !watched(s)), ...this.#live].sort((a, b) => a.at - b.at);
    const last = all.at(-1);
    const samples = all.filter(s => s.at >= last.at - spans.at(-1));
    fill(this.#legend, this.series.map(([label, tone], i) =>
      h(`span.${tone}`, {}, `${label} `, h('b', {}, last?.values[i] === undefined ? '–' : this.format(last.values[i])))));

    const { width, height } = this.#plot.getBoundingClientRect();
    const [left, right, top, bottom] = [72, width - 18, 16, height - 28];
    if (right <= left) return;
    const span = spans.find(span => !last || last.at - samples[0].at <= span);
    const most = roundUp(Math.max(this.least, ...samples.flatMap(s => s.values.map(v => v ?? 0))), this.base);
    const x = at => right - ((right - left) * (last.at - at)) / span;
    const y = value => bottom - ((bottom - top) * value) / most;

    const grid = [0, most / 2, most].map(value => [
      svg('line', { x1: left, x2: right, y1: y(value), y2: y(value) }),
      svg('text', { x: left - 8, y: y(value) + 4, 'text-anchor': 'end' }, this.format(value))]);
    const axis = [[left, 'start', `${duration(span / 1000)} ago`], [(left + right) / 2, 'middle', `${duration(span / 2000)} ago`], [right, 'end', 'now']]
      .map(([at, anchor, text]) => svg('text', { x: at, y: height - 10, 'text-anchor': anchor }, text));
    const lines = this.series.map(([, tone], i) => runs(samples, i).map(run => {
      const points = run.map(s => `${x(s.at)},${y(s.values[i])}`).join(' ');
      return svg('g', { class: tone },
        svg('polygon', { points: `${x(run[0].at)},${bottom} ${points} ${x(run.at(-1).at)},${bottom}` }), svg('polyline', { points, class: run.at(-1).partial && 'partial' }),
        svg('circle', { cx: x(run.at(-1).at), cy: y(run.at(-1).values[i]), r: 2.5 }));
    }));
    fill(this.#plot, grid, axis, lines);
  }
}

// runs splits the samples of series i at its gaps, and where they become partial or whole.
function runs(samples, i) {
  const list = [];
  samples.forEach((sample, n) => {
    const before = samples[n - 1];
    if (sample.values[i] === undefined) return;
    if (before?.values[i] === undefined || sample.at - before.at > gap) list.push([]);
    else if (Boolean(sample.partial) !== Boolean(before.partial)) list.push([before]);
    list.at(-1).push(sample);
  });
  return list;
}
