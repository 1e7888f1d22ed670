import { h } from '../dom.js';
import { NONE, duration, enumWords } from '../format.js';
import { badge, card, code, detail, empty, filters, heading, link, pagedTable, time } from '../widgets.js';

export const TASKS = { method: 'TaskService/ListTasks', field: 'tasks' };

const FILTERS = { PENDING: 'Waiting', RUNNING: 'Running', COMPLETED: 'Completed', FAILED: 'Failed' };
const TONES = { ASSIGNED: 'busy', RUNNING: 'busy', COMPLETED: 'good', FAILED: 'bad' };
const PHASE_NAMES = {
  PHASE_LEASED: 'starting', PHASE_ACTIVE: 'running', PHASE_ERROR: 'failed', PHASE_RETRIES_EXHAUSTED: 'failed',
};

export const hasTaskEnded = (task) => ['COMPLETED', 'FAILED'].includes(task.status);

export function taskBadge({ status, phase = 'PHASE_QUEUED' }) {
  const tone = phase === 'PHASE_CANCELLED' ? 'idle' : TONES[status] ?? 'idle';
  return badge(tone, PHASE_NAMES[phase] ?? enumWords(phase));
}

export function taskDuration({ status, startedAt, completedAt }) {
  if (!startedAt || !status) return NONE;
  const seconds = Math.floor((completedAt ?? Date.now() / 1000) - startedAt);
  return seconds < 10 ? `${Math.max(0, seconds)} s` : duration(seconds * 1000);
}

function reason(task) {
  if (task.status === 'COMPLETED') return undefined;
  return (!task.status && task.pendingReason) || task.failureReason;
}

export const TASK_COLUMNS = [
  ['Task', (task) => [link('tasks', task.taskId), detail(reason(task))], 'name'],
  ['Status', taskBadge],
  ['Type', (task) => task.taskType, 'wide'],
  ['Node', (task) => task.assignedNodeId ?? NONE, 'wide'],
  ['Duration', taskDuration, 'right'],
  ['Submitted', (task) => time(task.createdAt * 1000), 'right wide'],
];

export function tasksPage(live, { query }) {
  const status = Object.keys(FILTERS).find((it) => it === query.get('status'));
  const queue = query.get('queue') ?? undefined;
  const choice = ([value, name]) => {
    const wanted = new URLSearchParams({ ...(queue && { queue }), ...(value && { status: value }) });
    return [name, `#/tasks?${wanted}`, value === status];
  };
  const whenEmpty = () => (status || queue
    ? empty('No matching tasks', h('a', { href: '#/tasks' }, 'Show all tasks'))
    : empty('No tasks yet', 'Run one with ', code('gridctl task run -- echo hello'), '.'));
  const source = { ...TASKS, request: { statusFilter: status, queue } };
  return [
    heading('Tasks', {
      note: queue ? `In the queue ${queue}, oldest first` : 'Oldest first',
      actions: filters('Status', [[undefined, 'All'], ...Object.entries(FILTERS)].map(choice)),
    }),
    card(null, pagedTable(live, source, TASK_COLUMNS, whenEmpty)),
  ];
}
