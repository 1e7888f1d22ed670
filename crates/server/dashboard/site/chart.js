// Draws a value by round.

import { h, svg, update } from './dom.js';
import { count, metric } from './format.js';

const HEIGHT = 200;
const MARGIN = { top: 10, right: 16, bottom: 24, left: 52 };

/** Returns about `wanted` round numbers that cover `low` to `high`. */
function ticks(low, high, wanted, stepMin = 0) {
  // The labels have few digits, so an almost constant value needs a wider range.
  const rough = Math.max((high - low) / wanted, Math.abs(high) / 100, stepMin) || 1;
  const power = 10 ** Math.floor(Math.log10(rough));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
  const first = Math.floor(low / step);
  const length = Math.max(2, Math.ceil(high / step) - first + 1);
  return Array.from({ length }, (_, index) => (first + index) * step);
}

/** Keeps the lowest and the highest point of each pixel column, so that spikes stay visible. */
function thin(points, x) {
  const columns = Map.groupBy(points, ([round]) => Math.round(x(round)));
  return [...columns.values()].flatMap((column) => {
    const low = column.reduce((a, b) => (b[1] < a[1] ? b : a));
    const high = column.reduce((a, b) => (b[1] > a[1] ? b : a));
    return column.filter((point) => point === low || point === high);
  });
}

export class Chart {
  #name;
  #points = [];
  /** Where the pointer is, in pixels from the left. */
  #pointer = null;
  #caption = h('figcaption', {});
  #plot = h('div', { class: 'plot' });
  element = h('figure', { class: 'card' }, this.#caption, this.#plot);

  constructor(name) {
    this.#name = name;
    const pointAt = (pixels) => {
      this.#pointer = pixels;
      this.#draw();
    };
    this.#plot.onpointermove = (event) => pointAt(event.offsetX);
    this.#plot.onpointerleave = () => pointAt(null);
    new ResizeObserver(() => this.#draw()).observe(this.#plot);
  }

  /** Each point is `[round, value]`, in the order of the rounds. */
  show(points) {
    this.#points = points;
    this.#draw();
  }

  #draw() {
    const points = this.#points;
    const width = this.#plot.clientWidth;
    if (!points.length || !width) return;
    const values = points.map(([, value]) => value);
    const levels = ticks(Math.min(...values), Math.max(...values), 6);
    const lastRound = points.at(-1)[0];
    const rounds = ticks(0, lastRound, width / 80, 1).filter((round) => round <= lastRound);
    const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, HEIGHT - MARGIN.bottom];
    const x = (round) => left + (round / lastRound) * (right - left);
    const y = (value) =>
      bottom - ((value - levels[0]) / (levels.at(-1) - levels[0])) * (bottom - MARGIN.top);

    const pointed = this.#pointer !== null && points.find(([round]) => x(round) >= this.#pointer);
    const [round, value] = pointed || points.at(-1);
    const line = thin(points, x).map((it) => `${x(it[0]).toFixed(1)},${y(it[1]).toFixed(1)}`);
    const label = `${this.#name} up to round ${lastRound}`;
    update(this.#caption,
      h('h2', {}, this.#name),
      h('span', {}, h('strong', {}, metric(value)), ` in round ${count(round)}`));
    update(this.#plot, svg('svg', { width, height: HEIGHT, role: 'img', 'aria-label': label },
      levels.map((level) => [
        svg('line', { x1: left, x2: right, y1: y(level), y2: y(level) }),
        svg('text', { x: left - 8, y: y(level) + 4, 'text-anchor': 'end' }, metric(level)),
      ]),
      rounds.map((it) => svg('text', { x: x(it), y: HEIGHT - 6, 'text-anchor': 'middle' }, count(it))),
      svg('polyline', { points: line.join(' ') }),
      svg('circle', { cx: x(round), cy: y(value), r: 3.5 })));
  }
}
