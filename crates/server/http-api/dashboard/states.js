// One word and one colour for each state of a job, a task and a node.

import { enumWords } from './format.js';
import { badge } from './widgets.js';

const TONES = {
  init: 'busy',
  starting: 'busy',
  running: 'busy',
  stopping: 'busy',
  storing: 'busy',
  completed: 'good',
  healthy: 'good',
  waiting: 'warn',
  paused: 'warn',
  late: 'warn',
  cordoned: 'warn',
  draining: 'warn',
  failed: 'bad',
  rejected: 'bad',
  unhealthy: 'bad',
};
const TASK_STATES = {
  PENDING: 'waiting',
  ASSIGNED: 'starting',
  RUNNING: 'running',
  COMPLETED: 'completed',
  FAILED: 'failed',
};
/** Phases that say more than their status. The reason of a task explains the others. */
const TASK_PHASES_SHOWN = ['PHASE_SUSPENDED', 'PHASE_STOPPING', 'PHASE_CANCELLED'];

export const stateBadge = (state) => badge(TONES[state] ?? 'idle', state);

export const hasJobEnded = (job) =>
  ['JOB_COMPLETED', 'JOB_FAILED', 'JOB_CANCELLED', 'JOB_REJECTED'].includes(job.phase);
export const hasTaskEnded = (task) => ['COMPLETED', 'FAILED'].includes(task.status);

export const jobState = (job) => job.status;

export const taskState = ({ status = 'PENDING', phase }) =>
  TASK_PHASES_SHOWN.includes(phase) ? enumWords(phase) : TASK_STATES[status];

export function nodeState({ status, problem, eligibility }) {
  // An unhealthy node without a problem sends no heartbeats. The leader deletes it later.
  if (status === 'UNHEALTHY') return problem ? 'unhealthy' : 'gone';
  if (status === 'UNKNOWN') return 'late';
  return eligibility?.toLowerCase() ?? 'healthy';
}
