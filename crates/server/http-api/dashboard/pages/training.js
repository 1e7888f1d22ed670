// The part of a job's page that only train jobs have: curves, failures, rounds and contributors.

import { call, stream } from '../api.js';
import { Curves } from '../curves.js';
import { h, throttled, update } from '../dom.js';
import { readFailures, withDelays } from '../failures.js';
import { NONE, clock, count, metric, number, plural } from '../format.js';
import { DONE } from '../live.js';
import { Rounds } from '../rounds.js';
import { hasJobEnded } from '../states.js';
import { badge, bar, card, empty, facts, loading, pager, slot, table } from '../widgets.js';
import { failureList, failureMarks, failureTile } from './failure-list.js';

const DRAW_PAUSE_MS = 250;
const AUDIT_PAUSE_MS = 3000;
const ROUNDS_PER_PAGE = 10;
const METRIC_COLUMNS_MAX = 3;
const NODES_PER_ROUND_SHOWN = 4;

/**
 * Returns the elements `progress` and `ledger`.
 * `onProgress` gets the `job`, the usual `roundMs`, and the tile of the `failures` once they are
 * known.
 */
export function training(live, query, job, onProgress) {
  const { jobId } = job;
  const [roundList, contributors, audit, failureCard] = [loading(), loading(), loading(), slot()];
  const [curves, rounds] = [new Curves(query), new Rounds()];
  let failures = { items: [], isComplete: true };
  let [hasReadRounds, hasReadFailures] = [false, false];
  /** The accepted gradients of the rounds that the ledger still has, by round. */
  let gradients = new Map();
  /** The table shows the rounds up to this one. */
  let tableEnd = Infinity;

  const draw = throttled(() => {
    const found = hasReadRounds ? withDelays(failures.items, rounds) : [];
    curves.show([{ name: jobId, rounds }], failureMarks(found, job));
    update(failureCard, failureList(found, failures.isComplete, job));
    update(
      roundList,
      roundTable(rounds.items, rounds.metricNames, gradients, tableEnd, (end) => {
        tableEnd = end;
        draw();
      }),
    );
    const tile =
      hasReadRounds && hasReadFailures ? failureTile(found, failures.isComplete) : undefined;
    onProgress({ job, roundMs: rounds.usualMs(), failures: tile });
  }, DRAW_PAUSE_MS);

  /** Reads the rounds that are missing, and returns the position at which a watch continues. */
  async function catchUp(signal) {
    job = (await call('JobService/Get', { jobId }, signal)).job ?? job;
    await rounds.catchUp(jobId, signal);
    hasReadRounds = true;
    draw();
    return job.revision;
  }

  live.poll(async (signal) => {
    failures = await readFailures(jobId, signal);
    hasReadFailures = true;
    draw();
  });

  let fromPosition = null;
  live.follow(async (signal) => {
    fromPosition ??= await catchUp(signal);
    for await (const message of stream('JobService/Watch', { jobId, fromPosition }, signal)) {
      if (message.compacted) {
        fromPosition = null;
        return undefined;
      }
      if (message.round) rounds.add(message.round);
      job = message.job;
      fromPosition = message.position;
      draw();
    }
    return hasJobEnded(job) ? DONE : undefined;
  });

  live.poll(async (signal) => {
    const report = await call('JobService/Audit', { jobId, withContributions: true }, signal);
    const accepted = (report.contributions ?? []).filter(
      (it) => it.outcome === 'ACCEPTED' && number(it.round) < number(report.roundsCommitted),
    );
    gradients = Map.groupBy(accepted, (it) => number(it.round) + 1);
    update(contributors, contributorTable(accepted, gradients.size));
    update(audit, auditFacts(report));
    draw();
    return hasJobEnded(report) ? DONE : undefined;
  }, AUDIT_PAUSE_MS);

  const columns = h(
    'div',
    { class: 'columns' },
    card('Contributors', contributors),
    card('Audit', audit),
  );
  return { progress: [curves.element, failureCard], ledger: [columns, card('Rounds', roundList)] };
}

function roundTable(rounds, names, gradients, end, onTurn) {
  if (!rounds.length)
    return empty('No rounds yet', 'Each round appears here when it is committed.');
  const stop = rounds.findLastIndex((it) => it.round <= end) + 1;
  const start = Math.max(0, stop - ROUNDS_PER_PAGE);
  const nodes = ({ round }) => {
    const ids = [...new Set(gradients.get(round)?.map((it) => it.nodeId))].sort();
    const more = ids.length - NODES_PER_ROUND_SHOWN;
    const shown = ids.slice(0, NODES_PER_ROUND_SHOWN).join(', ');
    return more > 0 ? `${shown} and ${more} more` : shown || NONE;
  };
  const metricColumn = (name, index) => [
    name,
    (it) => metric(it.metrics.get(name)),
    index ? 'right wide' : 'right',
  ];
  const columns = [
    ['Round', (it) => count(it.round)],
    ...names.slice(0, METRIC_COLUMNS_MAX).map(metricColumn),
    ['Gradients', (it) => count(it.contributions), 'right'],
    ['From', nodes, 'wide'],
    ['Committed', (it) => clock(it.atMs), 'right'],
  ];
  // The newest page follows new rounds.
  const newer = rounds[stop + ROUNDS_PER_PAGE]
    ? rounds[stop + ROUNDS_PER_PAGE - 1].round
    : Infinity;
  return [
    table(columns, rounds.slice(start, stop).reverse()),
    pager('Newest first', [
      ['Newer', stop < rounds.length && (() => onTurn(newer))],
      ['Older', start > 0 && (() => onTurn(rounds[start - 1].round))],
    ]),
  ];
}

function contributorTable(accepted, rounds) {
  if (!accepted.length) return empty('No gradients yet', 'Each node appears here with its share.');
  const nodes = [...Map.groupBy(accepted, (it) => it.nodeId ?? NONE)]
    .map(([id, own]) => ({ id, gradients: own.length }))
    .sort((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true }));
  const share = ({ gradients }) =>
    bar(gradients, accepted.length, `${Math.round((100 * gradients) / accepted.length)} %`);
  return table(
    [
      ['Node', (node) => node.id],
      [`Share of the last ${plural(rounds, 'round')}`, share],
      ['Gradients', (node) => count(node.gradients), 'right'],
    ],
    nodes,
  );
}

function auditFacts(report) {
  const isIntact = !report.lost && !report.duplicated;
  const reproducible = [report.reproducible, report.reproducibleReason].filter(Boolean).join(': ');
  const faults = `${count(report.lost)} lost, ${count(report.duplicated)} counted twice`;
  const refused = [
    [report.stale, 'late'],
    [report.rejected, 'invalid'],
    [report.mismatches, 'different'],
  ];
  return facts([
    ['Ledger', isIntact ? badge('good', 'complete') : badge('bad', 'incomplete')],
    ['Gradients', `${count(report.accepted)} of ${count(report.expected)}, ${faults}`],
    ['Refused', refused.map(([gradients, why]) => `${count(gradients)} ${why}`).join(', ')],
    ['Reproducible', reproducible],
  ]);
}
