// Reads jobs together with the reason why they wait.

import { ApiError, call, callEach } from './api.js';

/** Whether the task stands for a train job that has started. Such a task never gets a node. */
export const runsAsJob = (task) =>
  Boolean(task.train && task.pendingReason?.startsWith('runs as job'));

/** Returns `undefined` if the call finds nothing. */
const ifFound = (answer) =>
  answer.catch((error) => (error.code === 'NOT_FOUND' ? undefined : Promise.reject(error)));

/** If the job waits, `waiting` is the response of `ExplainTask` for the task that shows why. */
async function explained(job, signal) {
  const taskId = job.waitingTask;
  return {
    ...job,
    waiting: taskId && (await ifFound(call('TaskService/ExplainTask', { taskId }, signal))),
  };
}

/** Returns the response of `JobService/Get`, with `job.waiting`. */
export async function readJob(jobId, signal) {
  const { job, round, tasks = [] } = await call('JobService/Get', { jobId }, signal);
  if (!job) throw new ApiError('NOT_FOUND', `job ${jobId} does not exist`);
  return { job: await explained(job, signal), round, tasks };
}

/** Returns jobs of a list with their `waiting`. */
export const withWaiting = (jobs, signal) => callEach(jobs, (job) => explained(job, signal));

/** Returns the job with its `waiting`, or `undefined` if it doesn't exist. */
export const findJob = async (jobId, signal) => (await ifFound(readJob(jobId, signal)))?.job;
