// The failures of a train job in words. See failures.js for their fields.

import { h } from '../dom.js';
import { NONE, clock, count, duration, number, plural, sentence } from '../format.js';
import { card, detail, link, table } from '../widgets.js';

const FAILURES_SHOWN = 20;
const TITLES = {
  lost: 'Lost the node',
  failed: 'A trainer failed on',
  'given back': 'A trainer had to leave',
  election: 'The cluster elected a leader',
};

const cost = ({ delay }) => (delay && !delay.isShared ? `≈ ${duration(delay.costMs)}` : '');
const isDuringRounds = (failure, job) =>
  job.phase !== 'JOB_COMPLETED' || failure.round <= number(job.roundsCommitted);

/** Returns the marks for `Curves`. */
export const failureMarks = (failures, job) =>
  failures
    .filter((it) => isDuringRounds(it, job))
    .map((it) => ({ round: it.round, atMs: it.atMs, text: cost(it) }));

export function failureTile(failures, isComplete) {
  const known = failures.filter((it) => it.delay);
  const totalMs = known.reduce((sum, it) => sum + it.delay.costMs, 0);
  const part = known.length < failures.length ? `${count(known.length)} of them ` : '';
  const note = known.length
    ? `${part}cost about ${duration(totalMs)}`
    : 'of trainers, nodes and leaders';
  return ['Failures', `${count(failures.length)}${isComplete ? '' : '+'}`, note];
}

export function failureList(failures, isComplete, job) {
  if (!failures.length) return undefined;
  const what = (it) => [
    `${TITLES[it.what]} ${it.nodeId ?? ''}`,
    detail(it.reason && sentence(it.reason)),
  ];
  const trainers = ({ taskIds: [first, ...more] }) =>
    first
      ? [
          link('tasks', first, first.split('/').at(-1)),
          more.length > 0 && ` and ${count(more.length)} more`,
        ]
      : NONE;
  const evidence = ({ delay }) =>
    delay &&
    (delay.isShared
      ? `counted with an earlier failure in round ${count(delay.round)}`
      : `round ${count(delay.round)} took ${duration(delay.tookMs)}, ` +
        `usually ${duration(delay.usualMs)}`);
  const columns = [
    ['Failure', what, 'name'],
    ['Trainer', trainers, 'wide'],
    ['Noticed', (it) => clock(it.atMs), 'wide'],
    ['In round', (it) => (isDuringRounds(it, job) ? count(it.round) : 'after the last')],
    [
      'Estimated cost',
      (it) => [cost(it) || NONE, h('div', { class: 'wide' }, detail(evidence(it)))],
      'right',
    ],
  ];
  const notes = [
    failures.length > FAILURES_SHOWN &&
      `The newest ${FAILURES_SHOWN} of ${plural(failures.length, 'failure')}.`,
    !isComplete && 'The cluster has forgotten older failures.',
    'A cost is the extra time of the slowest round near the failure.',
  ];
  const footer = h('footer', { class: 'detail' }, notes.filter(Boolean).join(' '));
  return card('Failures', [table(columns, failures.slice(-FAILURES_SHOWN)), footer]);
}
