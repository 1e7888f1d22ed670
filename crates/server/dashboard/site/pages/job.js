import { ApiError, call } from '../api.js';
import { h, update } from '../dom.js';
import { NONE, count, duration, metric, metrics, number, plural, sentence, shortDigest } from '../format.js';
import { action, card, code, empty, heading, loading, notice, pagedTable, slot, tiles, time } from '../widgets.js';
import { hasJobEnded, jobBadge, jobDuration } from './jobs.js';
import { TASKS, TASK_COLUMNS } from './tasks.js';
import { training } from './training.js';

/** A round that is open for longer gets a notice. */
const SLOW_ROUND_MS = 10_000;
const MISSING_SHARDS_SHOWN = 5;
const METRICS_SHOWN = 4;
const ROUND_PARTS = ['computing', 'sending', 'waiting', 'summing', 'storing'];

export function jobPage(live, { id }) {
  const [summary, details] = [loading(), slot()];
  let newest = null;
  let openRound;

  // The poll and the watch both bring the job, in any order.
  function showJob(job) {
    if (number(job.revision) >= number(newest?.revision)) newest = job;
    update(summary, top(newest), problem(newest, openRound), numbers(newest));
  }

  live.poll(async (signal) => {
    const { job, round } = await call('JobService/Get', { jobId: id }, signal);
    if (!job) throw new ApiError('NOT_FOUND', `job ${id} does not exist`);
    openRound = round;
    showJob(job);
    if (!details.hasChildNodes()) {
      if (job.spec.train) details.append(...training(live, job, showJob));
      const source = { ...TASKS, request: { jobId: id } };
      const noTasks = () => empty('No tasks', 'The cluster keeps ended tasks only for some time.');
      details.append(card('Tasks', pagedTable(live, source, TASK_COLUMNS, noTasks)));
    }
  });
  return [summary, details];
}

function top(job) {
  const common = { role: 'ROLE_SUBMITTER', request: { jobId: job.jobId } };
  const question = `Cancel the job ${job.jobId}? This stops its tasks.`;
  const owner = job.principal && ` by ${job.principal}`;
  return heading(job.jobId, {
    parent: h('a', { href: '#/jobs' }, 'Jobs'),
    status: jobBadge(job),
    note: [`${sentence(job.spec.type)} job, submitted `, time(job.createdAtMs), owner],
    actions: [
      job.phase === 'JOB_PAUSED' && action('Resume', { ...common, method: 'JobService/Resume' }),
      !hasJobEnded(job) && action('Cancel job', { ...common, method: 'JobService/Cancel', question }),
    ],
  });
}

function problem(job, round) {
  if (job.reason) {
    if (job.phase === 'JOB_CANCELLED') return notice('idle', sentence(job.reason));
    if (job.phase === 'JOB_PAUSED') return notice('warn', 'Why it is paused', [job.reason]);
    if (job.phase === 'JOB_COMPLETED') return notice('warn', 'The model is final, but a trainer failed', [job.reason]);
    if (hasJobEnded(job)) return notice('bad', 'Why it failed', [job.reason]);
  }
  if (!round || hasJobEnded(job) || number(round.round) < number(job.roundsCommitted)) return undefined;
  if (round.firstModel) return notice('idle', 'The job waits for a trainer to send the first model');
  const openMs = Date.now() - round.sinceMs;
  if (!round.missing || openMs < SLOW_ROUND_MS) return undefined;
  const shard = ({ shard = 0, taskId, nodeId }) =>
    taskId ? `${taskId} computes shard ${shard} on ${nodeId}.` : `No trainer computes shard ${shard}.`;
  const gradients = `${count(round.accepted)} of ${plural(round.quorum, 'gradient')}`;
  const title = `Round ${count(number(round.round) + 1)} has ${gradients} after ${duration(openMs)}`;
  return notice('warn', title, round.missing.slice(0, MISSING_SHARDS_SHOWN).map(shard));
}

/** Says where the time of the newest committed round went. */
function lastRound({ lastRoundTimes }) {
  if (!lastRoundTimes) return ['Last round', NONE];
  const times = ROUND_PARTS.map((part) => number(lastRoundTimes[`${part}Ms`]));
  const total = times.reduce((sum, ms) => sum + ms);
  const shares = ROUND_PARTS.map((part, at) => `${part}\u00a0${Math.round((100 * times[at]) / (total || 1))}%`);
  return ['Last round', duration(total), shares.join(', ')];
}

function numbers(job) {
  const { train } = job.spec;
  const elapsed = ['Duration', jobDuration(job), hasJobEnded(job) ? 'from submission to end' : 'since submission'];
  if (train) {
    return tiles([
      ['Rounds', count(job.roundsCommitted), `of ${count(train.rounds)}`],
      ['Gradients', count(job.accepted), `${plural(train.shards, 'shard')}, ${plural(train.trainers, 'trainer')}`],
      elapsed,
      lastRound(job),
      job.hasModel
        ? ['Model', `v${number(job.modelVersion)}`, ['SHA-256 ', code(shortDigest(job.modelDigest))]]
        : ['Model', NONE],
    ]);
  }
  const results = [...metrics(job.metricsJson)].slice(0, METRICS_SHOWN);
  const elements = job.elements ? ['waiting', 'running', 'completed', 'failed'] : [];
  return tiles([
    ...elements.map((it) => [sentence(it), count(job.elements[it]), `of ${count(job.elements.count)}`]),
    ...results.map(([name, value]) => [name, metric(value)]),
    elapsed,
  ]);
}
