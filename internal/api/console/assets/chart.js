// Live line charts.
import { card, fill, h, svg } from './dom.js';
import { duration } from './format.js';

const maxSpan = 300_000; // ms
const gap = 15_000; // ms without a sample that interrupt a line

// roundUp returns the next 1, 2 or 4 times a power of base, so that half of it is a round number too.
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * [1, 2, 4, 10, 20, 40, 100, 200, 400, base].find(step => step * unit >= value);
}

// Chart plots up to five minutes of samples. Each of series is [label, tone]; format turns a value into text.
export class Chart {
  #samples = [];
  #legend = h('div.legend');
  #plot;

  constructor(title, series, format, { base = 10, least = 2 } = {}) {
    Object.assign(this, { series, format, base, least });
    this.#plot = svg('svg', { class: 'plot', role: 'img', 'aria-label': title });
    this.element = card(title, this.#plot, this.#legend);
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
  }

  // add takes one value for each series; undefined leaves a gap.
  add(...values) {
    const now = Date.now();
    this.#samples = [...this.#samples.filter(s => s.at > now - maxSpan), { at: now, values }];
    this.#draw();
  }

  #draw() {
    const last = this.#samples.at(-1);
    fill(this.#legend, this.series.map(([label, tone], i) =>
      h(`span.${tone}`, {}, `${label} `, h('b', {}, last?.values[i] === undefined ? '–' : this.format(last.values[i])))));

    const { width, height } = this.#plot.getBoundingClientRect();
    const [left, right, top, bottom] = [72, width - 18, 16, height - 28];
    if (right <= left) return;
    const span = last && last.at - this.#samples[0].at > 60_000 ? maxSpan : 60_000;
    const most = roundUp(Math.max(this.least, ...this.#samples.flatMap(s => s.values.map(v => v ?? 0))), this.base);
    const x = at => right - ((right - left) * (last.at - at)) / span;
    const y = value => bottom - ((bottom - top) * value) / most;

    const grid = [0, most / 2, most].map(value => [
      svg('line', { x1: left, x2: right, y1: y(value), y2: y(value) }),
      svg('text', { x: left - 8, y: y(value) + 4, 'text-anchor': 'end' }, this.format(value))]);
    const axis = [[left, 'start', `${duration(span / 1000)} ago`], [right, 'end', 'now']]
      .map(([at, anchor, text]) => svg('text', { x: at, y: height - 10, 'text-anchor': anchor }, text));
    const lines = this.series.map(([, tone], i) => this.#runs(i).map(run => {
      const points = run.map(s => `${x(s.at)},${y(s.values[i])}`).join(' ');
      return svg('g', { class: tone },
        svg('polygon', { points: `${x(run[0].at)},${bottom} ${points} ${x(run.at(-1).at)},${bottom}` }), svg('polyline', { points }),
        svg('circle', { cx: x(run.at(-1).at), cy: y(run.at(-1).values[i]), r: 2.5 }));
    }));
    fill(this.#plot, grid, axis, lines);
  }

  // runs splits the samples of a series at its gaps.
  #runs(i) {
    const runs = [];
    this.#samples.forEach((sample, n) => {
      const before = this.#samples[n - 1];
      if (sample.values[i] === undefined) return;
      if (before?.values[i] === undefined || sample.at - before.at > gap) runs.push([]);
      runs.at(-1).push(sample);
    });
    return runs;
  }
}
