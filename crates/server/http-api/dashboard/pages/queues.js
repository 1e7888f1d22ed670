import { call } from '../api.js';
import { h, update } from '../dom.js';
import { NONE, count, number, resources } from '../format.js';
import { bar, card, code, empty, heading, loading, table } from '../widgets.js';

function running({ runningTasks, maxRunning }) {
  if (!maxRunning) return count(runningTasks);
  return bar(runningTasks, maxRunning, `${count(runningTasks)} / ${count(maxRunning)}`);
}

const COLUMNS = [
  [
    'Queue',
    ({ name }) => h('a', { href: `#/tasks?queue=${encodeURIComponent(name)}` }, name),
    'name',
  ],
  ['Running', running],
  ['Waiting', (queue) => count(number(queue.openTasks) - number(queue.runningTasks)), 'right'],
  ['Weight', (queue) => count(queue.weight), 'right'],
  ['Reserved', (queue) => resources(queue.usage) || NONE, 'wide'],
  ['Quota', (queue) => resources(queue.quota) || 'no limit', 'wide'],
];

export function queuesPage(live) {
  const content = loading();
  live.poll(async (signal) => {
    const { queues } = await call('QueueService/List', {}, signal);
    update(
      content,
      queues
        ? table(COLUMNS, queues)
        : empty(
            'No queues',
            'Tasks run without one. Create one with ',
            code('gridctl queue put'),
            '.',
          ),
    );
  });
  return [heading('Queues', { note: 'How tasks share the cluster' }), card(null, content)];
}
