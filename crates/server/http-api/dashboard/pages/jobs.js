import { choice, search, toolbar } from '../controls.js';
import { h, update } from '../dom.js';
import { NONE, count, jobDuration, jobKind, metric, metrics, plural } from '../format.js';
import { pagedTable } from '../paged-table.js';
import { hasJobEnded, jobState, stateBadge } from '../states.js';
import { withWaiting } from '../waiting.js';
import { bar, card, code, detail, empty, heading, link, muted, time } from '../widgets.js';
import { callSummary } from './calls.js';
import { compareLink } from './compare.js';
import { hasRoundLimit } from '../rounds.js';

export const JOBS = {
  method: 'JobService/List',
  field: 'jobs',
  request: { newestFirst: true, withWaiting: true },
};

const FILTERS = {
  '': 'All',
  open: 'Not ended',
  waiting: 'Waiting',
  completed: 'Completed',
  failed: 'Failed',
  cancelled: 'Cancelled',
};

function hasStatus(job, status) {
  if (status === 'open') return !hasJobEnded(job);
  if (status === 'failed') return ['failed', 'rejected'].includes(jobState(job));
  return !status || jobState(job) === status;
}

function progress({ spec, roundsCommitted }) {
  const rounds = spec?.train?.rounds;
  if (!rounds) return NONE;
  if (!hasRoundLimit(spec.train)) return count(roundsCommitted);
  return bar(roundsCommitted, rounds, `${count(roundsCommitted)} / ${count(rounds)}`);
}

function firstMetric(job) {
  const [first] = metrics(job.metricsJson);
  return first ? [muted(first[0]), ' ', metric(first[1])] : NONE;
}

function name(job) {
  const reason = job.waiting?.summary ?? (jobState(job) !== 'cancelled' && job.reason);
  const details = [job.principal, job.calls && callSummary(job.calls), reason];
  return [link('jobs', job.jobId), detail(details.filter(Boolean).join(' · '))];
}

export const JOB_COLUMNS = [
  ['Job', name, 'name'],
  ['Status', (job) => stateBadge(jobState(job))],
  ['Type', jobKind, 'wide'],
  ['Rounds', progress],
  ['Metric', firstMetric, 'wide'],
  ['Duration', jobDuration, 'right wide'],
  ['Submitted', (job) => time(job.createdAtMs), 'right wide'],
];

export const noJobs = () =>
  empty(
    'No jobs yet',
    'Start one with ',
    code('gridctl train'),
    ' or ',
    code('gridctl job submit'),
    '.',
  );

/** The column that selects train jobs for a comparison. */
function selection(query) {
  const checkbox = ({ jobId }) => {
    const onclick = ({ target }) =>
      query.set(
        'job',
        ...query.getAll('job').filter((id) => id !== jobId),
        target.checked && jobId,
      );
    const checked = query.getAll('job').includes(jobId);
    return h('input', { type: 'checkbox', 'aria-label': `Compare ${jobId}`, checked, onclick });
  };
  return [
    h('span', { class: 'unseen' }, 'Compare'),
    (job) => job.spec?.train && checkbox(job),
    'select',
  ];
}

export function jobsPage(live, { query }) {
  const actions = h('span', {});
  const showActions = () => {
    const ids = query.getAll('job');
    const text = `Compare ${plural(ids.length, 'job')}`;
    update(actions, ids.length ? compareLink(ids, text) : muted('Select jobs to compare'));
  };
  query.onChange(showActions);
  showActions();

  const keep = (job) =>
    hasStatus(job, query.get('status')) && query.finds(job.jobId, job.principal, jobKind(job));
  return [
    heading('Jobs', { actions }),
    toolbar(search(query, 'Name, owner or type'), choice(query, 'status', 'Status', FILTERS)),
    card(
      null,
      pagedTable(live, {
        source: { ...JOBS, keep, complete: withWaiting },
        columns: [selection(query), ...JOB_COLUMNS],
        whenEmpty: () =>
          query.get('search') || query.get('status') ? empty('No matching jobs') : noJobs(),
        query,
      }),
    ),
  ];
}
