// Draws one metric of one or more jobs.

import { h, svg, update } from './dom.js';
import { NONE, count, metric, plural } from './format.js';
import { linearScale, logScale, roundScale, timeScale } from './scales.js';

const HEIGHT = 220;
const MARGIN = { top: 22, right: 16, bottom: 24, left: 52 };
const PIXELS_PER_TICK = 80;
/** A mark has no text if the one before is nearer. */
const MARK_TEXT_PIXELS = 64;

/** The colour of the series at `index`, for a legend. */
export const swatch = (index) => h('span', { class: `swatch series-${index}` });

/** Keeps the lowest and the highest point of each pixel column, so that spikes stay visible. */
function thin(points, x) {
  const columns = Map.groupBy(points, (point) => Math.round(x(point)));
  return [...columns.values()].flatMap((column) => {
    const low = column.reduce((a, b) => (b.value < a.value ? b : a));
    const high = column.reduce((a, b) => (b.value > a.value ? b : a));
    return column.filter((point) => point === low || point === high);
  });
}

/**
 * An exponential moving average, with the bias correction of Adam. `weight` is that of the past.
 */
function smooth(points, weight) {
  let sum = 0;
  let total = 0;
  return points.map((point) => {
    [sum, total] = [sum * weight + point.value, total * weight + 1];
    return { ...point, value: sum / total };
  });
}

const least = (points, key) =>
  points.reduce((found, point) => Math.min(found, point[key]), Infinity);
const most = (points, key) =>
  points.reduce((found, point) => Math.max(found, point[key]), -Infinity);

export class Chart {
  #name;
  #content = { series: [] };
  /** Where the pointer is, in pixels from the left. */
  #pointer = null;
  #caption = h('figcaption', {});
  #plot = h('div', { class: 'plot' });
  #legend = h('ul', { class: 'legend' });
  element = h('figure', { class: 'card' }, this.#caption, this.#plot, this.#legend);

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

  /**
   * `content` has `series`, `marks`, `isLog`, `isByTime` and `smoothing`. A series has a `name` and
   * `points`, in the order of the rounds. A point has `round`, `ms` and `value`. A mark has
   * `round`, `ms` and `text`.
   */
  show(content) {
    this.#content = content;
    this.#draw();
  }

  #draw() {
    const { series, marks = [], isLog, isByTime, smoothing } = this.#content;
    const width = this.#plot.clientWidth;
    const all = series.flatMap(({ points }) => points);
    if (!all.length || !width) return;
    const fits = (point) => !isLog || point.value > 0;
    const shown = all.filter(fits);

    const key = isByTime ? 'ms' : 'round';
    const across = (isByTime ? timeScale : roundScale)(
      most([...all, ...marks], key),
      width / PIXELS_PER_TICK,
    );
    const range = shown.length ? [least(shown, 'value'), most(shown, 'value')] : [1, 10];
    const up = (isLog ? logScale : linearScale)(...range);
    const [left, right, top, bottom] = [
      MARGIN.left,
      width - MARGIN.right,
      MARGIN.top,
      HEIGHT - MARGIN.bottom,
    ];
    const x = (point) => left + across.share(point[key]) * (right - left);
    const y = ({ value }) => bottom - up.share(value) * (bottom - top);

    const pointed = series.map(
      ({ points }) =>
        (this.#pointer !== null && points.find((point) => x(point) >= this.#pointer)) ||
        points.at(-1),
    );
    const line = (points, kind) =>
      svg('polyline', {
        class: kind,
        points: thin(points, x)
          .map((point) => `${x(point).toFixed(1)},${y(point).toFixed(1)}`)
          .join(' '),
      });
    const dot = (point) =>
      point && fits(point) && svg('circle', { cx: x(point), cy: y(point), r: 3.5 });
    const curve = ({ points }, index) =>
      svg(
        'g',
        { class: `series-${index}` },
        smoothing > 0 && line(points.filter(fits), 'raw'),
        line(smooth(points.filter(fits), smoothing)),
        dot(pointed[index]),
      );
    const level = (value) => [
      svg('line', { x1: left, x2: right, y1: y({ value }), y2: y({ value }) }),
      svg('text', { x: left - 8, y: y({ value }) + 4, 'text-anchor': 'end' }, up.label(value)),
    ];
    const tick = (at) =>
      svg(
        'text',
        { x: x({ [key]: at }), y: HEIGHT - 6, 'text-anchor': 'middle' },
        across.label(at),
      );
    const mark = (it, index) =>
      svg(
        'g',
        { class: 'mark', transform: `translate(${x(it).toFixed(1)})` },
        svg('line', { y1: top - 4, y2: bottom }),
        svg('path', { d: `M-4 ${top - 8}h8l-4 7z` }),
        (!index || x(it) - x(marks[index - 1]) > MARK_TEXT_PIXELS) &&
          svg('text', { y: top - 12, 'text-anchor': 'middle' }, it.text),
      );

    const label = `${this.#name} up to round ${most(all, 'round')}`;
    update(
      this.#plot,
      svg(
        'svg',
        { width, height: HEIGHT, role: 'img', 'aria-label': label },
        up.ticks.map(level),
        across.ticks.map(tick),
        marks.map(mark),
        series.map(curve),
      ),
    );
    this.#describe(pointed, all.length - shown.length);
  }

  /** Shows the values at the pointer. They are never smoothed. */
  #describe(pointed, hidden) {
    const { series } = this.#content;
    const reading = (point) =>
      h(
        'span',
        {},
        h('strong', {}, point ? metric(point.value) : NONE),
        point && ` in round ${count(point.round)}`,
      );
    const entry = ({ name }, at) => h('li', {}, swatch(at), h('b', {}, name), reading(pointed[at]));
    update(this.#caption, h('h2', {}, this.#name), series.length === 1 && reading(pointed[0]));
    update(
      this.#legend,
      series.length > 1 && series.map(entry),
      hidden > 0 && h('li', {}, `The log scale hides ${plural(hidden, 'value')} of 0 or less.`),
    );
  }
}
