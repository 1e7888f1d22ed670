// A chart for each metric of some jobs, and the controls that all charts share.

import { Chart } from './chart.js';
import { choice, slider, toolbar } from './controls.js';
import { h } from './dom.js';

const CHARTS_MAX = 12;
/** The weight of the past, for each position of the slider. */
const SMOOTHINGS = [0, 0.4, 0.6, 0.8, 0.9, 0.95, 0.98, 0.99];

export class Curves {
  #query;
  #jobs = [];
  #marks = [];
  #charts = new Map();
  #grid = h('div', { class: 'columns' });
  element = h('div', { class: 'curves', hidden: true });

  constructor(query) {
    this.#query = query;
    query.onChange(() => this.#draw());
    const controls = toolbar(
      choice(query, 'scale', 'Scale', { '': 'Linear', log: 'Log' }),
      choice(query, 'axis', 'Horizontal axis', { '': 'By round', time: 'By time' }),
      slider(query, 'smoothing', 'Smoothing', SMOOTHINGS.length - 1),
    );
    this.element.append(controls, this.#grid);
  }

  /**
   * Each job has a `name` and `rounds`. The marks belong to the first, and have `round`, `atMs` and
   * `text`.
   */
  show(jobs, marks = []) {
    [this.#jobs, this.#marks] = [jobs, marks];
    this.#draw();
  }

  #draw() {
    const names = [...new Set(this.#jobs.flatMap(({ rounds }) => rounds.metricNames))].slice(
      0,
      CHARTS_MAX,
    );
    this.element.hidden = !names.length;
    // Time begins with a job's first round. Its wait for a node would distort a comparison.
    const elapsed = (rounds, { atMs }) => Math.max(0, atMs - rounds.items[0].atMs);
    for (const metric of names) {
      const series = this.#jobs.map(({ name, rounds }) => ({
        name,
        points: rounds.items
          .filter((it) => it.metrics.has(metric))
          .map((it) => ({
            round: it.round,
            ms: elapsed(rounds, it),
            value: it.metrics.get(metric),
          })),
      }));
      this.#chart(metric).show({
        series,
        marks: this.#marks.map((mark) => ({ ...mark, ms: elapsed(this.#jobs[0].rounds, mark) })),
        isLog: this.#query.get('scale') === 'log',
        isByTime: this.#query.get('axis') === 'time',
        smoothing: SMOOTHINGS[Number(this.#query.get('smoothing'))] ?? 0,
      });
    }
  }

  #chart(metric) {
    if (!this.#charts.has(metric)) {
      this.#charts.set(metric, new Chart(metric));
      this.#grid.append(this.#charts.get(metric).element);
    }
    return this.#charts.get(metric);
  }
}
