// The part of a job's page that only train jobs have: curves, rounds and contributors.

import { call, stream } from '../api.js';
import { Chart } from '../chart.js';
import { h, throttled, update } from '../dom.js';
import { NONE, clock, count, metric, metrics, number, plural } from '../format.js';
import { DONE } from '../live.js';
import { badge, bar, card, empty, facts, loading, pager, table } from '../widgets.js';
import { hasJobEnded } from './jobs.js';

const DRAW_PAUSE_MS = 250;
const AUDIT_PAUSE_MS = 3000;
const CURVES_PAGE = 1000;
/** Beyond this, the page drops every second round of the older half. */
const ROUNDS_MAX = 20_000;
const ROUNDS_PER_PAGE = 10;
const CHARTS_MAX = 12;
const METRIC_COLUMNS_MAX = 3;
const NODES_PER_ROUND_SHOWN = 4;

/** Returns the elements, and calls `onJob` when the job changes. */
export function training(live, job, onJob) {
  const { jobId } = job;
  const [roundList, contributors, audit] = [loading(), loading(), loading()];
  const curves = h('div', { class: 'columns' });
  const charts = new Map();
  let rounds = [];
  /** The accepted gradients of the rounds that the ledger still has, by round. */
  let gradients = new Map();
  /** The table shows the rounds up to this one. */
  let tableEnd = Infinity;

  const draw = throttled(() => {
    const names = [...new Set(rounds.flatMap((it) => [...it.metrics.keys()]))].slice(0, CHARTS_MAX);
    for (const name of names) {
      if (!charts.has(name)) {
        charts.set(name, new Chart(name));
        curves.append(charts.get(name).element);
      }
      const reporting = rounds.filter((it) => it.metrics.has(name));
      charts.get(name).show(reporting.map((it) => [it.round, it.metrics.get(name)]));
    }
    update(roundList, roundTable(rounds, names, gradients, tableEnd, (end) => {
      tableEnd = end;
      draw();
    }));
    onJob(job);
  }, DRAW_PAUSE_MS);

  // The API counts rounds from 0. People and gridctl count from 1.
  const lastRound = () => rounds.at(-1)?.round ?? 0;
  function add(summary) {
    const round = number(summary.round) + 1;
    if (round <= lastRound()) return;
    rounds.push({ ...summary, round, metrics: metrics(summary.metricsJson) });
    if (rounds.length > ROUNDS_MAX) rounds = rounds.filter((_, at) => at % 2 === 0 || at > ROUNDS_MAX / 2);
  }

  /** Reads the rounds that are missing, and returns the position at which a watch continues. */
  async function catchUp(signal) {
    job = (await call('JobService/Get', { jobId }, signal)).job ?? job;
    let fromRound = String(lastRound());
    while (fromRound) {
      const page = await call('JobService/Curves', { jobId, fromRound, limit: CURVES_PAGE }, signal);
      page.rounds?.forEach(add);
      fromRound = page.nextRound;
    }
    draw();
    return job.revision;
  }

  let fromPosition = null;
  live.follow(async (signal) => {
    fromPosition ??= await catchUp(signal);
    for await (const message of stream('JobService/Watch', { jobId, fromPosition }, signal)) {
      if (message.compacted) {
        fromPosition = null;
        return undefined;
      }
      if (message.round) add(message.round);
      job = message.job;
      fromPosition = message.position;
      draw();
    }
    return hasJobEnded(job) ? DONE : undefined;
  });

  live.poll(async (signal) => {
    const report = await call('JobService/Audit', { jobId, withContributions: true }, signal);
    const accepted = (report.contributions ?? [])
      .filter((it) => it.outcome === 'ACCEPTED' && number(it.round) < number(report.roundsCommitted));
    gradients = Map.groupBy(accepted, (it) => number(it.round) + 1);
    update(contributors, contributorTable(accepted, gradients.size));
    update(audit, auditFacts(report));
    draw();
    return hasJobEnded(report) ? DONE : undefined;
  }, AUDIT_PAUSE_MS);

  const columns = h('div', { class: 'columns' }, card('Contributors', contributors), card('Audit', audit));
  return [curves, columns, card('Rounds', roundList)];
}

function roundTable(rounds, names, gradients, end, onTurn) {
  if (!rounds.length) return empty('No rounds yet', 'Each round appears here when it is committed.');
  const stop = rounds.findLastIndex((it) => it.round <= end) + 1;
  const start = Math.max(0, stop - ROUNDS_PER_PAGE);
  const nodes = ({ round }) => {
    const ids = [...new Set(gradients.get(round)?.map((it) => it.nodeId))].sort();
    const more = ids.length - NODES_PER_ROUND_SHOWN;
    const shown = ids.slice(0, NODES_PER_ROUND_SHOWN).join(', ');
    return more > 0 ? `${shown} and ${more} more` : shown || NONE;
  };
  const metricColumn = (name, index) =>
    [name, (it) => metric(it.metrics.get(name)), index ? 'right wide' : 'right'];
  const columns = [
    ['Round', (it) => count(it.round)],
    ...names.slice(0, METRIC_COLUMNS_MAX).map(metricColumn),
    ['Gradients', (it) => count(it.contributions), 'right'],
    ['From', nodes, 'wide'],
    ['Committed', (it) => clock(it.committedAtMs), 'right'],
  ];
  // The newest page follows new rounds.
  const newer = rounds[stop + ROUNDS_PER_PAGE] ? rounds[stop + ROUNDS_PER_PAGE - 1].round : Infinity;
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
  return table([
    ['Node', (node) => node.id],
    [`Share of the last ${plural(rounds, 'round')}`, share],
    ['Gradients', (node) => count(node.gradients), 'right'],
  ], nodes);
}

function auditFacts(report) {
  const isIntact = !report.lost && !report.duplicated;
  const reproducible = [report.reproducible, report.reproducibleReason].filter(Boolean).join(': ');
  const faults = `${count(report.lost)} lost, ${count(report.duplicated)} counted twice`;
  const refused = [[report.stale, 'late'], [report.rejected, 'invalid'], [report.mismatches, 'different']];
  return facts([
    ['Ledger', isIntact ? badge('good', 'complete') : badge('bad', 'incomplete')],
    ['Gradients', `${count(report.accepted)} of ${count(report.expected)}, ${faults}`],
    ['Refused', refused.map(([gradients, why]) => `${count(gradients)} ${why}`).join(', ')],
    ['Reproducible', reproducible],
  ]);
}
