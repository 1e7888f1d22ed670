// The failures of a train job, and the time that they cost.
//
// The API has no cost, so this file estimates it.

import { call } from './api.js';
import { number } from './format.js';

/**
 * A lost node has been silent for a lease. The API doesn't say how long that is: this is the
 * longest preset.
 */
const LEASE_MS_MAX = 30_000;
/** Attempts that end on one node within this time are one failure. */
const SAME_FAILURE_MS = 2000;

/**
 * Returns `{ items, isComplete }`. The items are those of `JobService/Failures`, oldest first,
 * with `taskIds` instead of `taskId`.
 */
export async function readFailures(jobId, signal) {
  const { failures = [], isIncomplete } = await call('JobService/Failures', { jobId }, signal);
  const items = [];
  for (const { taskId, ...end } of failures) {
    const atMs = number(end.atMs);
    const same = taskId && items.findLast((it) => it.nodeId === end.nodeId && it.what === end.what);
    if (same && atMs - same.atMs < SAME_FAILURE_MS && !same.taskIds.includes(taskId))
      same.taskIds.push(taskId);
    else
      items.push({ ...end, atMs, sinceMs: number(end.sinceMs), taskIds: taskId ? [taskId] : [] });
  }
  return { items, isComplete: !isIncomplete };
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

    // Other trainers take over before a lease ends. So the slow round may be earlier than the open
    // one.
    const silenceMs = failure.what === 'lost' ? LEASE_MS_MAX : 0;
    const fromMs = Math.max(
      failure.atMs - silenceMs,
      failure.sinceMs,
      failures[index - 1]?.atMs ?? 0,
    );
    const paceMs = rounds.usualMs(open);
    let delay;
    for (let at = open; at > 0 && items[at].atMs >= fromMs; at--) {
      const tookMs = items[at].atMs - Math.max(items[at - 1].atMs, failure.sinceMs);
      const usualMs = paceMs * (items[at].round - items[at - 1].round);
      const costMs = Math.max(0, tookMs - usualMs);
      if (!delay || costMs > delay.costMs)
        delay = { round: items[at].round, tookMs, usualMs, costMs };
    }
    const isShared = charged.has(delay.round);
    charged.add(delay.round);
    return { ...failure, round, delay: isShared ? { ...delay, costMs: 0, isShared } : delay };
  });
}
