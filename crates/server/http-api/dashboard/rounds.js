// The committed rounds of a train job.

import { call } from './api.js';
import { metrics, number } from './format.js';

const CURVES_PAGE = 1000;
/** Beyond this, every second round of the older half is dropped. */
const ROUNDS_MAX = 20_000;
/** The usual time of a round is the median of this many. */
const PACE_ROUNDS = 100;

export class Rounds {
  /** Each has `round`, `atMs`, `contributions` and a `Map` of `metrics`. Old rounds have gaps. */
  items = [];

  /** The API counts rounds from 0. People and gridctl count from 1. */
  get last() {
    return this.items.at(-1)?.round ?? 0;
  }

  get metricNames() {
    return [...new Set(this.items.flatMap((it) => [...it.metrics.keys()]))];
  }

  /** Adds a `RoundSummary`, unless it is known. */
  add({ round: index, committedAtMs, contributions, metricsJson }) {
    const round = number(index) + 1;
    if (round <= this.last) return;
    this.items.push({
      round,
      atMs: number(committedAtMs),
      contributions,
      metrics: metrics(metricsJson),
    });
    if (this.items.length > ROUNDS_MAX) {
      this.items = this.items.filter((_, at) => at % 2 === 0 || at > ROUNDS_MAX / 2);
    }
  }

  /** Reads the rounds that are missing. */
  async catchUp(jobId, signal) {
    let fromRound = String(this.last);
    while (fromRound) {
      const page = await call(
        'JobService/Curves',
        { jobId, fromRound, limit: CURVES_PAGE },
        signal,
      );
      page.rounds?.forEach((summary) => this.add(summary));
      fromRound = page.nextRound;
    }
  }

  /**
   * Returns the median time of the rounds around an index, or `undefined` before the second round.
   */
  usualMs(index = this.items.length) {
    const end = Math.min(this.items.length, index + PACE_ROUNDS / 2);
    const near = this.items.slice(Math.max(0, end - PACE_ROUNDS), end);
    const times = near
      .slice(1)
      .map((it, at) => (it.atMs - near[at].atMs) / (it.round - near[at].round));
    return times.sort((a, b) => a - b)[Math.floor((times.length - 1) / 2)];
  }
}

/** The `rounds` of a job that ends with its script. */
const NO_LIMIT = 1_000_000_000;

export function hasRoundLimit(train) {
  return Number(train.rounds) < NO_LIMIT;
}
