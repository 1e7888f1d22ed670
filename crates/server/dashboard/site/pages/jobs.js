import { NONE, count, duration, enumWords, metric, metrics } from '../format.js';
import { badge, bar, card, code, detail, empty, heading, link, muted, pagedTable, time } from '../widgets.js';

export const JOBS = { method: 'JobService/List', field: 'jobs' };

const TONES = {
  JOB_RUNNING: 'busy', JOB_COMPLETED: 'good', JOB_PAUSED: 'warn', JOB_FAILED: 'bad', JOB_REJECTED: 'bad',
};

export const hasJobEnded = (job) =>
  ['JOB_COMPLETED', 'JOB_FAILED', 'JOB_CANCELLED', 'JOB_REJECTED'].includes(job.phase);

export const jobBadge = ({ phase, awaitsOutputs }) =>
  awaitsOutputs ? badge('busy', 'storing') : badge(TONES[phase] ?? 'idle', phase ? enumWords(phase) : 'starting');

export const jobDuration = (job) => duration((job.finishedAtMs ?? Date.now()) - job.createdAtMs);

function progress({ spec, roundsCommitted }) {
  const rounds = spec?.train?.rounds;
  if (!rounds) return NONE;
  return bar(roundsCommitted, rounds, `${count(roundsCommitted)} / ${count(rounds)}`);
}

function firstMetric(job) {
  const [first] = metrics(job.metricsJson);
  return first ? [muted(first[0]), ' ', metric(first[1])] : NONE;
}

export const JOB_COLUMNS = [
  ['Job', (job) => [link('jobs', job.jobId), detail(job.principal)], 'name'],
  ['Status', jobBadge],
  ['Type', (job) => job.spec?.type, 'wide'],
  ['Rounds', progress],
  ['Metric', firstMetric, 'wide'],
  ['Duration', jobDuration, 'right wide'],
  ['Submitted', (job) => time(job.createdAtMs), 'right wide'],
];

export const noJobs = () =>
  empty('No jobs yet', 'Start one with ', code('gridctl train'), ' or ', code('gridctl job submit'), '.');

export function jobsPage(live) {
  return [
    heading('Jobs', { note: 'Oldest first' }),
    card(null, pagedTable(live, JOBS, JOB_COLUMNS, noJobs)),
  ];
}
