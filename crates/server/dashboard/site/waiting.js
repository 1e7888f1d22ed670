// Finds out whether a job waits, and why. The phase of a job doesn't say so, but its tasks do.

import { ApiError, call, callEach } from './api.js';
import { hasTaskEnded, isJobActive } from './states.js';

/** A job with more open trainings never counts as waiting, because each one costs two calls. */
const TRAININGS_ASKED_MAX = 32;

/** Whether the task stands for a train job that has started. Such a task never gets a node. */
export const runsAsJob = (task) => Boolean(task.train && task.pendingReason?.startsWith('runs as job'));

/**
 * Returns the response of `JobService/Get`. If no task of an active job has a node, `job.waiting`
 * is the response of `ExplainTask` for one of them.
 */
export async function readJob(jobId, signal) {
  const { job, round, tasks = [] } = await call('JobService/Get', { jobId }, signal);
  if (!job) throw new ApiError('NOT_FOUND', `job ${jobId} does not exist`);
  const waiting = isJobActive(job) ? await explain(tasks, signal) : undefined;
  return { job: { ...job, waiting }, round, tasks };
}

/** Returns jobs of a list with their `waiting`. */
export function withWaiting(jobs, signal) {
  return callEach(jobs, async (job) => (isJobActive(job) && await findJob(job.jobId, signal)) || job);
}

/** Returns the job with its `waiting`, or `undefined` if it doesn't exist. */
export async function findJob(jobId, signal) {
  try {
    return (await readJob(jobId, signal)).job;
  } catch (error) {
    if (error.code === 'NOT_FOUND') return undefined;
    throw error;
  }
}

async function explain(tasks, signal) {
  const open = tasks.filter((task) => !hasTaskEnded(task));
  const trainings = open.filter(runsAsJob);
  if (!open.length || open.some((task) => task.status) || trainings.length > TRAININGS_ASKED_MAX) return undefined;
  let first;
  for (const { taskId } of trainings) {
    const waiting = (await findJob(taskId, signal))?.waiting;
    if (!waiting) return undefined;
    first ??= waiting;
  }
  // A blocked task only waits for another one, which has the cause.
  const { taskId } = open.find((task) => task.phase !== 'PHASE_BLOCKED') ?? open[0];
  return first ?? call('TaskService/ExplainTask', { taskId }, signal);
}
