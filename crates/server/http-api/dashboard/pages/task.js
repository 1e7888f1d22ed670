import { ApiError, call } from '../api.js';
import { h, update } from '../dom.js';
import {
  bytes,
  clock,
  commandLine,
  count,
  decodeBase64,
  duration,
  number,
  parseJson,
  resources,
  sentence,
} from '../format.js';
import { hasTaskEnded, stateBadge, taskState } from '../states.js';
import { runsAsJob } from '../waiting.js';
import {
  action,
  card,
  detail,
  excerpt,
  facts,
  heading,
  link,
  loading,
  notice,
  slot,
  time,
} from '../widgets.js';
import { taskLog } from './task-log.js';
import { taskDuration } from './tasks.js';

export function taskPage(live, { id }) {
  const [summary, timeline, details] = [slot(), loading(), loading()];
  update(summary, heading(id));

  async function getTask(signal) {
    const { task } = await call('TaskService/GetTask', { taskId: id }, signal);
    if (!task) throw new ApiError('NOT_FOUND', `task ${id} does not exist`);
    return task;
  }

  live.poll(async (signal) => {
    const task = await getTask(signal);
    const explanation = await call('TaskService/ExplainTask', { taskId: id }, signal);
    update(summary, top(task), reason(task, explanation));
    const events = explanation.timeline ?? [{ what: 'submitted', atMs: task.createdAt * 1000 }];
    update(timeline, h('ol', { class: 'timeline' }, events.map(event)));
    update(details, taskFacts(task, explanation.measurement));
  });

  const columns = h(
    'div',
    { class: 'columns' },
    card('Timeline', timeline),
    card('Details', details),
  );
  return [summary, taskLog(live, getTask), columns];
}

function top(task) {
  const common = { role: 'ROLE_SUBMITTER', request: { taskId: task.taskId } };
  const question = `Cancel the task ${task.taskId}?`;
  return heading(task.taskId, {
    parent: h('a', { href: '#/tasks' }, 'Tasks'),
    status: stateBadge(taskState(task)),
    note: ['Submitted ', time(task.createdAt * 1000), task.principal && ` by ${task.principal}`],
    actions: [
      task.phase === 'PHASE_SUSPENDED' &&
        action('Resume', { ...common, method: 'TaskService/ResumeTask' }),
      !hasTaskEnded(task) &&
        action('Cancel task', { ...common, method: 'TaskService/CancelTask', question }),
    ],
  });
}

function reason(task, { summary = '', reasons = [], never, roundProblem }) {
  if (roundProblem)
    return notice('warn', 'The leader failed to commit the next model', [roundProblem]);
  if (runsAsJob(task))
    return notice('idle', 'It waits for its train job', [link('jobs', task.taskId)]);
  if (!task.status)
    return notice(never ? 'warn' : 'idle', 'Why it waits', [summary, ...reasons].map(sentence));
  if (task.status !== 'FAILED' || task.phase === 'PHASE_CANCELLED') return undefined;
  return notice('bad', 'Why it failed', [task.failureReason ?? summary]);
}

function event({ atMs, what, attempt, nodeId, detail: text }) {
  const place = [attempt && `attempt ${attempt}`, nodeId].filter(Boolean).join(' on ');
  return h(
    'li',
    {},
    h('time', { title: new Date(number(atMs)).toLocaleString() }, clock(atMs)),
    h(
      'div',
      {},
      h('strong', {}, sentence(what)),
      ' ',
      h('span', { class: 'muted' }, place),
      detail(text),
    ),
  );
}

function measuredFacts(task, { cpuMs, memoryBytes, memoryPeakBytes, gpuSamples, ...gpu }) {
  const nowAnd = (now, text) => (task.status === 'RUNNING' ? `${now} now, ${text}` : text);
  const memory = (now, peak) => nowAnd(bytes(now), `${bytes(peak)} at the peak`);
  return [
    ['Processor time', duration(number(cpuMs))],
    ['Memory', memoryPeakBytes && memory(memoryBytes, memoryPeakBytes)],
    [
      'GPU load',
      gpuSamples &&
        nowAnd(`${number(gpu.gpuPercent)} %`, `${number(gpu.gpuMeanPercent)} % on average`),
    ],
    ['GPU memory', gpuSamples && memory(gpu.gpuMemoryBytes, gpu.gpuMemoryPeakBytes)],
  ];
}

function taskFacts(task, measurement) {
  const input = new TextDecoder().decode(decodeBase64(task.taskData));
  const argv = parseJson(input)?.argv;
  return facts([
    ['Type', task.taskType],
    ['Job', task.jobId && link('jobs', task.jobId)],
    ['Retry of', task.parentTaskId && link('tasks', task.parentTaskId)],
    ['Queue', task.queue],
    ['Node', task.assignedNodeId],
    ['Attempt', task.attempt && count(task.attempt)],
    ['Duration', task.startedAt && taskDuration(task)],
    ['Reserves', resources(task.spec?.resources)],
    ['GPUs', excerpt(task.gpuIds?.join(', '))],
    ...(measurement ? measuredFacts(task, measurement) : []),
    ['Priority', task.spec?.priority],
    ['Parameters', excerpt(task.parameters?.map(({ key, value }) => `${key}=${value}`).join(' '))],
    Array.isArray(argv) ? ['Command', excerpt(commandLine(argv))] : ['Input', excerpt(input)],
    ['Result', excerpt(task.resultData)],
  ]);
}
