// The failures of a job's trainers, and the time that they cost.
//
// The timelines of the tasks have the failures. The API has no cost, so this file estimates it.

import { call } from './api.js';
import { number } from './format.js';

/** The ends of an attempt that count, as a timeline names them. */
const KINDS = ['lost', 'failed', 'given back'];
/** A lost node has been silent for a lease. The API doesn't say how long that is: this is the longest preset. */
const LEASE_MS_MAX = 30_000;
/** Attempts that end on one node within this time are one failure. */
const SAME_FAILURE_MS = 2000;

export class Failures {
  /** The `revision` and the `events` of each task that has had a failure, by its id. */
  #timelines = new Map();

  /** Reads the timelines that have changed. */
  async read(tasks, signal) {
    for (const { taskId, revision, attempt, failureReason } of tasks) {
      if (!(attempt > 1 || failureReason) || this.#timelines.get(taskId)?.revision === revision) continue;
      const { timeline = [] } = await call('TaskService/ExplainTask', { taskId }, signal);
      this.#timelines.set(taskId, { revision, events: timeline.filter((event) => event.attempt) });
    }
  }

  /** False if the cluster has forgotten some attempts. */
  get isComplete() {
    return [...this.#timelines.values()].every(({ events }) => !(events[0]?.attempt > 1));
  }

  /** Oldest first. Each has `what`, `nodeId`, `detail`, `taskIds`, `atMs`, and `sinceMs` of its attempt. */
  get items() {
    const ends = [...this.#timelines].flatMap(([taskId, { events }]) =>
      events.filter((end) => KINDS.includes(end.what)).map((end) => ({
        ...end,
        taskIds: [taskId],
        atMs: number(end.atMs),
        sinceMs: number(events.find((event) => event.attempt === end.attempt).atMs),
      })));
    const failures = [];
    for (const end of ends.sort((a, b) => a.atMs - b.atMs)) {
      const same = failures.findLast((it) => it.nodeId === end.nodeId && it.what === end.what);
      const isSame = same && end.atMs - same.atMs < SAME_FAILURE_MS && !same.taskIds.includes(end.taskIds[0]);
      if (isSame) same.taskIds.push(...end.taskIds);
      else failures.push(end);
    }
    return failures;
  }
}

/**
 * Adds to each failure the `round` that was open when the cluster noticed it, and a `delay` if that
 * round is committed and isn't the first.
 *
 * The delay has the slowest `round` that the failure can have held up, its `tookMs`, the `usualMs`,
 * and their difference as `costMs`. If a round has several failures, only the first gets the cost,
 * and the others are `isShared`.
 */
export function withDelays(failures, rounds) {
  const { items } = rounds;
  const charged = new Set();
  return failures.map((failure, index) => {
    const open = items.findIndex((it) => it.atMs >= failure.atMs);
    const round = open < 0 ? rounds.last + 1 : items[open].round;
    if (open < 1) return { ...failure, round };

    // Other trainers take over before a lease ends. So the slow round may be earlier than the open one.
    const silenceMs = failure.what === 'lost' ? LEASE_MS_MAX : 0;
    const fromMs = Math.max(failure.atMs - silenceMs, failure.sinceMs, failures[index - 1]?.atMs ?? 0);
    const paceMs = rounds.usualMs(open);
    let delay;
    for (let at = open; at > 0 && items[at].atMs >= fromMs; at--) {
      const tookMs = items[at].atMs - Math.max(items[at - 1].atMs, failure.sinceMs);
      const usualMs = paceMs * (items[at].round - items[at - 1].round);
      const costMs = Math.max(0, tookMs - usualMs);
      if (!delay || costMs > delay.costMs) delay = { round: items[at].round, tookMs, usualMs, costMs };
    }
    const isShared = charged.has(delay.round);
    charged.add(delay.round);
    return { ...failure, round, delay: isShared ? { ...delay, costMs: 0, isShared } : delay };
  });
}
