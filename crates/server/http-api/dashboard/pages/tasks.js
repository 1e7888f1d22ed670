import { choice, search, toolbar } from '../controls.js';
import { h } from '../dom.js';
import { NONE, bytes, duration, resources } from '../format.js';
import { pagedTable } from '../paged-table.js';
import { stateBadge, taskState } from '../states.js';
import { card, code, detail, empty, heading, link, time } from '../widgets.js';

export const TASKS = { method: 'TaskService/ListTasks', field: 'tasks' };

const FILTERS = {
  '': 'All',
  PENDING: 'Waiting',
  RUNNING: 'Running',
  COMPLETED: 'Completed',
  FAILED: 'Failed',
};

export function taskDuration({ status, startedAt, completedAt }) {
  if (!startedAt || !status) return NONE;
  const seconds = Math.floor((completedAt ?? Date.now() / 1000) - startedAt);
  return seconds < 10 ? `${Math.max(0, seconds)} s` : duration(seconds * 1000);
}

export function taskReason(task) {
  if (task.status === 'COMPLETED') return undefined;
  return (!task.status && task.pendingReason) || task.failureReason;
}

/** A task has its measurement when an attempt has ended. */
const peakMemory = ({ measurement }) =>
  measurement?.memoryPeakBytes ? bytes(measurement.memoryPeakBytes) : NONE;

export const TASK_COLUMNS = [
  ['Task', (task) => [link('tasks', task.taskId), detail(taskReason(task))], 'name'],
  ['Status', (task) => stateBadge(taskState(task))],
  ['Type', (task) => task.taskType, 'wide'],
  ['Node', (task) => task.assignedNodeId ?? NONE, 'wide'],
  ['Reserves', (task) => resources({ ...task.spec?.resources, slots: 0 }) || NONE, 'wide'],
  ['Peak memory', peakMemory, 'right wide'],
  ['Duration', taskDuration, 'right'],
  ['Submitted', (task) => time(task.createdAt * 1000), 'right wide'],
];

export function tasksPage(live, { query }) {
  const [queue, node] = [query.get('queue'), query.get('node')];
  const status = () => Object.keys(FILTERS).find((it) => it && it === query.get('status'));
  const keep = (task) =>
    (!node || task.assignedNodeId === node) &&
    query.finds(task.taskId, task.principal, task.taskType, task.assignedNodeId);
  const whenEmpty = () =>
    status() || queue || node || query.get('search')
      ? empty('No matching tasks')
      : empty('No tasks yet', 'Run one with ', code('gridctl task run -- echo hello'), '.');
  const source = () => ({
    ...TASKS,
    request: { statusFilter: status(), queue, newestFirst: true },
    keep,
  });
  const scope = (queue && `In the queue ${queue}`) || (node && `On the node ${node}`);
  return [
    heading('Tasks', {
      note: scope && [scope, ' · ', h('a', { href: '#/tasks' }, 'Show all tasks')],
    }),
    toolbar(search(query, 'Name, owner, type or node'), choice(query, 'status', 'Status', FILTERS)),
    card(null, pagedTable(live, { source, columns: TASK_COLUMNS, whenEmpty, query })),
  ];
}
