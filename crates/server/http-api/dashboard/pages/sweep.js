// The elements of a sweep or array: a table of their parameters and results.

import { callEach, listAll } from '../api.js';
import { h, update } from '../dom.js';
import { NONE, count, fields, parseJson, plural, valueText } from '../format.js';
import { PAGE_SIZE } from '../paged-table.js';
import { hasJobEnded, hasTaskEnded, jobState, stateBadge, taskState } from '../states.js';
import { findJob, runsAsJob } from '../waiting.js';
import {
  card,
  detail,
  empty,
  link,
  loading,
  muted,
  notice,
  pager,
  slot,
  table,
} from '../widgets.js';
import { JOBS_COMPARED_MAX, compareLink } from './compare.js';
import { TASKS, taskReason } from './tasks.js';

const RESULT_COLUMNS_MAX = 12;
const CELL_CHARACTERS_MAX = 40;
/**
 * A larger sweep of trainings shows only their results, because the metrics of each cost a call.
 */
const TRAININGS_READ_MAX = 256;
/** The worker reports these for a program that has set no result. */
const EXIT_FIELDS = ['exit_code', 'stdout_tail'];

/** `newestJob` returns the job as its page has last read it. */
export function sweep(live, query, newestJob) {
  const [warning, content, aside] = [slot(), loading(), h('span', {})];
  /** The train job of each element, with the revision that its task had. */
  const trainings = new Map();
  let elements = [];
  let page = 0;
  /** The revision of the ended job that the table shows. */
  let finalRevision;

  async function readTraining(task, signal) {
    const isFinal = hasTaskEnded(task) && trainings.get(task.taskId)?.revision === task.revision;
    if (!isFinal && (runsAsJob(task) || hasTaskEnded(task))) {
      trainings.set(task.taskId, {
        revision: task.revision,
        job: await findJob(task.taskId, signal),
      });
    }
  }

  function draw() {
    if (!elements.length) return update(content, empty('No elements yet'));
    const columns = columnsOf(newestJob(), elements);
    const [, direction, sortKey] = query.get('sort').match(/^(-?)(.*)/s);
    const sortedBy = columns.find(({ key }) => key === sortKey) ?? columns[0];
    const sorted = sort(elements, sortedBy.value, direction ? -1 : 1);
    const sortable = (column) => {
      const order = column === sortedBy && (direction ? 'descending' : 'ascending');
      const onclick = () => query.set('sort', `${order === 'ascending' ? '-' : ''}${column.key}`);
      return [
        h('button', { type: 'button', onclick }, column.name),
        column.cell,
        column.classes,
        order,
      ];
    };
    const turnTo = (wanted) => () => {
      page = wanted;
      draw();
    };
    const pages = Math.ceil(sorted.length / PAGE_SIZE);
    const best = sorted
      .filter((it) => it.job)
      .slice(0, JOBS_COMPARED_MAX)
      .map((it) => it.job.jobId);
    const text =
      best.length < sorted.length ? `Compare the first ${best.length}` : 'Compare their curves';
    update(
      aside,
      best.length > 1 ? compareLink(best, text) : muted('Choose a column to sort by it'),
    );
    return update(
      content,
      table(columns.map(sortable), sorted.slice(page * PAGE_SIZE, (page + 1) * PAGE_SIZE)),
      pager(`Page ${page + 1} of ${count(pages)}`, [
        ['Previous', page > 0 && turnTo(page - 1)],
        ['Next', page + 1 < pages && turnTo(page + 1)],
      ]),
    );
  }

  query.onChange(() => {
    page = 0;
    draw();
  });
  live.poll(async (signal) => {
    const job = newestJob();
    if (job.revision === finalRevision) return;
    const { items, isComplete } = await listAll(
      { ...TASKS, request: { jobId: job.jobId } },
      signal,
    );
    // A retried element has several tasks. The newest one counts.
    const tasks = [...new Map(items.map((task) => [task.arrayIndex ?? 0, task])).values()];
    if (job.spec.array?.train && job.elements.count <= TRAININGS_READ_MAX) {
      await callEach(tasks, (task) => readTraining(task, signal));
    }
    elements = tasks.map((task) => element(task, trainings.get(task.taskId)?.job));
    finalRevision = hasJobEnded(job) && tasks.every(hasTaskEnded) ? job.revision : undefined;
    const total = plural(job.elements.count, 'element');
    const part = `The table has only the first ${count(tasks.length)} of ${total}`;
    update(warning, !isComplete && notice('warn', part, ['So the best result may be missing.']));
    draw();
  });
  return [warning, card('Elements', content, aside)];
}

function element(task, job) {
  // A training may have been resumed since its task ended.
  const json = job ? job.resultJson : task.resultData;
  const returned = json ? fields(parseJson(json) ?? json) : [];
  const results = new Map([...returned].filter(([name]) => !EXIT_FIELDS.includes(name)));
  for (const [name, value] of fields(parseJson(job?.metricsJson) ?? {})) {
    if (!results.has(name)) results.set(name, value);
  }
  return {
    task,
    job,
    state: job ? jobState(job) : taskState(task),
    reason: job ? (job.waiting?.summary ?? job.reason) : taskReason(task),
    parameters: new Map(task.parameters?.map(({ key, value }) => [key, parseJson(value)])),
    results,
  };
}

/** The title has all digits and characters. */
function valueCell(value, isExact) {
  if (value === undefined) return NONE;
  const text = isExact && typeof value === 'number' ? String(value) : valueText(value);
  const shown = text.length > CELL_CHARACTERS_MAX ? `${text.slice(0, CELL_CHARACTERS_MAX)}…` : text;
  return h('span', { title: JSON.stringify(value) }, shown);
}

function columnsOf(job, elements) {
  const valueColumn = (group, name, index) => {
    const value = (it) => it[group].get(name) ?? undefined;
    const cell = (it) => valueCell(value(it), group === 'parameters');
    return {
      key: `${group}.${name}`,
      name,
      value,
      cell,
      classes: `right ${group}${index ? '' : ' first'}`,
    };
  };
  const isSingle = ([, value]) => value !== null && typeof value !== 'object';
  const results = new Set(
    elements.flatMap((it) => [...it.results].filter(isSingle).map(([name]) => name)),
  );
  const name = (it) => [link(it.job ? 'jobs' : 'tasks', it.task.taskId), detail(it.reason)];
  return [
    {
      key: 'element',
      name: 'Element',
      value: (it) => it.task.arrayIndex ?? 0,
      cell: name,
      classes: 'name narrow',
    },
    { key: 'status', name: 'Status', value: (it) => it.state, cell: (it) => stateBadge(it.state) },
    ...(job.spec.sweep ?? []).map((parameter, index) =>
      valueColumn('parameters', parameter.name, index),
    ),
    ...[...results]
      .slice(0, RESULT_COLUMNS_MAX)
      .map((result, index) => valueColumn('results', result, index)),
  ];
}

/** Elements without a value come last in both directions. */
function sort(elements, value, sign) {
  const compare = (a, b) =>
    typeof a === 'number' && typeof b === 'number'
      ? a - b
      : valueText(a).localeCompare(valueText(b), 'en', { numeric: true });
  const { true: known = [], false: unknown = [] } = Object.groupBy(
    elements,
    (it) => value(it) !== undefined,
  );
  return [...known.sort((a, b) => sign * compare(value(a), value(b))), ...unknown];
}
