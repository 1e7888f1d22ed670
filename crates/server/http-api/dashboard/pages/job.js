import { h, update } from '../dom.js';
import { modelDownload } from '../download.js';
import {
  NONE,
  count,
  duration,
  jobDuration,
  jobKind,
  metric,
  metrics,
  number,
  plural,
  sentence,
  shortDigest,
} from '../format.js';
import { pagedTable } from '../paged-table.js';
import { hasJobEnded, jobState, stateBadge } from '../states.js';
import { readJob } from '../waiting.js';
import {
  action,
  card,
  code,
  empty,
  heading,
  link,
  loading,
  notice,
  slot,
  tiles,
  time,
} from '../widgets.js';
import { callTiles, exceptions } from './calls.js';
import { definition, result } from './definition.js';
import { sweep } from './sweep.js';
import { taskLog } from './task-log.js';
import { TASKS, TASK_COLUMNS } from './tasks.js';
import { training } from './training.js';
import { hasRoundLimit } from '../rounds.js';

/** A round that is open for longer gets a notice. */
const SLOW_ROUND_MS = 10_000;
const MISSING_SHARDS_SHOWN = 5;
const METRICS_SHOWN = 4;
const ROUND_PARTS = ['computing', 'sending', 'waiting', 'summing', 'storing'];
const LOSSES = ['starting', 'waiting', 'syncing', 'repeating'];

export function jobPage(live, { id, query }) {
  const [summary, details, about] = [loading(), slot(), h('div', { class: 'columns' })];
  /** The newest response of `readJob`. */
  let read;
  let newest, roundMs, failures;

  // The poll and the watch both bring the job, in any order. Only the poll knows whether it waits.
  function show(job) {
    if (number(job.revision) >= number(newest?.revision)) newest = job;
    const { status } = newest.phase === read.job.phase ? read.job : newest;
    const shown = { ...newest, status, waiting: read.job.waiting, calls: read.job.calls };
    const figures = numbers(shown, roundMs, failures);
    update(summary, top(shown), problem(shown, read.round), figures, advice(shown));
    if (shown.calls?.exceptions) summary.append(exceptions(shown.calls));
    update(about, definition(shown), (shown.resultJson || shown.spec.train) && result(shown));
  }

  function onProgress(progress) {
    ({ roundMs, failures } = progress);
    show(progress.job);
  }

  function parts(job) {
    if (job.elements && !job.calls) return [sweep(live, query, () => read.job), about];
    const { progress, ledger } = job.spec.train ? training(live, query, job, onProgress) : {};
    // The steps of a dag have nothing in common, so no log stands for the job.
    const first = job.spec.type !== 'dag' && read.tasks[0];
    const log = first && taskLog(live, () => read.tasks[0] ?? first, `Log of ${first.taskId}`);
    const source = { ...TASKS, request: { jobId: id } };
    const whenEmpty = () => empty('No tasks', 'The cluster keeps ended tasks only for some time.');
    const tasks = pagedTable(live, { source, columns: TASK_COLUMNS, whenEmpty });
    return [progress, about, log, ledger, card('Tasks', tasks)];
  }

  live.poll(async (signal) => {
    read = await readJob(id, signal);
    show(read.job);
    if (!details.hasChildNodes()) details.append(...parts(read.job).flat().filter(Boolean));
  });
  return [summary, details];
}

function top(job) {
  const common = { role: 'ROLE_SUBMITTER', request: { jobId: job.jobId } };
  const question = `Cancel the job ${job.jobId}? This stops its tasks.`;
  const owner = job.principal && ` by ${job.principal}`;
  return heading(job.jobId, {
    parent: h('a', { href: '#/jobs' }, 'Jobs'),
    status: stateBadge(jobState(job)),
    note: [
      `${sentence(jobKind(job))}${job.elements ? '' : ' job'}, submitted `,
      time(job.createdAtMs),
      owner,
    ],
    actions: [
      job.hasModel && modelDownload('Download model', job),
      job.phase === 'JOB_PAUSED' && action('Resume', { ...common, method: 'JobService/Resume' }),
      !hasJobEnded(job) &&
        action('Cancel job', { ...common, method: 'JobService/Cancel', question }),
    ],
  });
}

function problem(job, round) {
  if (job.reason) {
    if (job.phase === 'JOB_CANCELLED') return notice('idle', sentence(job.reason));
    if (job.phase === 'JOB_PAUSED') return notice('warn', 'Why it is paused', [job.reason]);
    if (job.phase === 'JOB_COMPLETED')
      return notice('warn', 'The model is final, but a trainer failed', [job.reason]);
    if (hasJobEnded(job)) return notice('bad', 'Why it failed', [job.reason]);
  }
  if (jobState(job) === 'waiting') {
    const { taskId, summary = '', reasons = [], never } = job.waiting;
    const lines = [[link('tasks', taskId), `: ${summary}`], ...reasons.map(sentence)];
    return notice(never ? 'warn' : 'idle', 'Why it waits', lines);
  }
  if (!round || hasJobEnded(job) || number(round.round) < number(job.roundsCommitted))
    return undefined;
  if (round.firstModel)
    return notice('idle', 'The job waits for a trainer to send the first model');
  const openMs = Date.now() - round.sinceMs;
  if (!round.missing || openMs < SLOW_ROUND_MS) return undefined;
  const shard = ({ shard = 0, taskId, nodeId }) =>
    taskId
      ? `${taskId} computes shard ${shard} on ${nodeId}.`
      : `No trainer computes shard ${shard}.`;
  const gradients = `${count(round.accepted)} of ${plural(round.quorum, 'gradient')}`;
  const ordinal = count(number(round.round) + 1);
  const title = `Round ${ordinal} has ${gradients} after ${duration(openMs)}`;
  return notice('warn', title, round.missing.slice(0, MISSING_SHARDS_SHOWN).map(shard));
}

const totalMs = (times, parts) => parts.reduce((sum, part) => sum + number(times[`${part}Ms`]), 0);
const percent = (ms, total) => Math.round((100 * number(ms)) / (total || 1));

/** Lists the parts that have a visible share of `total` milliseconds. */
function shares(times, parts, total) {
  return parts
    .map((part) => [part, percent(times[`${part}Ms`], total)])
    .filter(([, share]) => share > 0)
    .map(([part, share]) => `${part}\u00a0${share}%`)
    .join(', ');
}

/** Says where the time of the newest committed round went. */
function lastRound({ lastRoundTimes }) {
  if (!lastRoundTimes) return ['Last round', NONE];
  const total = totalMs(lastRoundTimes, ROUND_PARTS);
  return ['Last round', duration(total), shares(lastRoundTimes, ROUND_PARTS, total)];
}

function goodputTile({ goodput }) {
  if (!goodput) return ['Goodput', NONE];
  const total = totalMs(goodput, ['computing', ...LOSSES]);
  return ['Goodput', `${percent(goodput.computingMs, total)}%`, shares(goodput, LOSSES, total)];
}

function advice(job) {
  if (!job.goodput?.advice || jobState(job) !== 'running') return undefined;
  const lines = job.goodput.advice.map(({ text }) => sentence(text));
  return notice('idle', 'The trainers are often idle', lines);
}

function roundLimit(job, roundMs) {
  if (!hasRoundLimit(job.spec.train)) return 'until the script ends';
  return [`of ${count(job.spec.train.rounds)}`, timeLeft(job, roundMs)];
}

/** Assumes that the other rounds take as long as the recent ones. */
function timeLeft(job, roundMs) {
  const rounds = number(job.spec.train.rounds) - number(job.roundsCommitted);
  return (
    jobState(job) === 'running' &&
    roundMs !== undefined &&
    `, about ${duration(rounds * roundMs)} left`
  );
}

function elementTiles({ elements }) {
  const { waiting, running, completed, failed } = elements;
  return Object.entries({ waiting, running, completed, failed }).map(([name, value]) => [
    sentence(name),
    count(value),
    `of ${count(elements.count)}`,
  ]);
}

function numbers(job, roundMs, failures) {
  const { train } = job.spec;
  const elapsed = [
    'Duration',
    jobDuration(job),
    hasJobEnded(job) ? 'from submission to end' : 'since submission',
  ];
  if (job.calls) return tiles(callTiles(job.calls));
  if (train) {
    return tiles([
      ['Rounds', count(job.roundsCommitted), roundLimit(job, roundMs)],
      elapsed,
      goodputTile(job),
      lastRound(job),
      failures ?? ['Failures', NONE],
      job.hasModel
        ? [
            'Model',
            `v${number(job.modelVersion)}`,
            job.modelDigest ? ['SHA-256 ', code(shortDigest(job.modelDigest))] : [],
          ]
        : ['Model', NONE],
    ]);
  }
  const results = [...metrics(job.metricsJson)].slice(0, METRICS_SHOWN);
  return tiles([
    ...(job.elements ? elementTiles(job) : []),
    ...results.map(([name, value]) => [name, metric(value)]),
    elapsed,
  ]);
}
