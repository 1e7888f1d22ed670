import { choice, search, toolbar } from '../controls.js';
import { h } from '../dom.js';
import { NONE, bytes, count, number, plural } from '../format.js';
import { pagedTable } from '../paged-table.js';
import { session } from '../session.js';
import { nodeState, stateBadge } from '../states.js';
import { action, bar, card, code, detail, empty, heading, time } from '../widgets.js';

export const NODES = { method: 'NodeService/ListNodes', field: 'nodes', hasLimit: false };

export const isGone = (node) => nodeState(node) === 'gone';

const FILTERS = { '': 'Present', gpus: 'With GPUs', gone: 'Gone' };

function description(node) {
  const labels = (node.labels ?? []).map(({ key, value = '' }) => `${key}=${value}`);
  return [node.address, node.cloudProvider, node.region, ...labels].filter(Boolean).join(' · ');
}

const gpuModels = ({ gpus = [] }) => [
  ...new Set(
    gpus.map((gpu) =>
      [gpu.model, gpu.memoryBytes && bytes(gpu.memoryBytes)].filter(Boolean).join(' '),
    ),
  ),
];

function name({ nodeId, ...node }) {
  const href = `#/tasks?${new URLSearchParams({ node: nodeId, status: 'RUNNING' })}`;
  return [h('a', { href }, nodeId), detail(node.problem ?? description(node))];
}

/** Shows how much of a resource the tasks have reserved. */
function reserved({ allocated, capacity }, resource) {
  const [taken, all] = [allocated?.[resource], capacity?.[resource]];
  return all ? bar(taken, all, `${count(taken)} / ${count(all)}`) : count(taken);
}

/** The mean load of the tasks with GPUs, and the memory that they have on them. */
function gpuUse({ measurements = [] }) {
  const sampled = measurements.filter((it) => it.gpuSamples);
  const sum = (field) => sampled.reduce((total, it) => total + number(it[field]), 0);
  const percent = Math.round(sum('gpuPercent') / sampled.length);
  return sampled.length > 0 && `${percent} % load, ${bytes(sum('gpuMemoryBytes'))} in use`;
}

const gpuProblems = ({ gpus = [] }) =>
  gpus.filter((it) => it.fault || it.obstacle).map((it) => `${it.id}: ${it.fault || it.obstacle}`);

const gpus = (node) =>
  node.capacity?.gpus
    ? [
        reserved(node, 'gpus'),
        detail(gpuModels(node).join(', ')),
        detail(gpuProblems(node).join('; ')),
        detail(!isGone(node) && gpuUse(node)),
      ]
    : NONE;

/** Shows the load of the whole machine, and below it what the tasks have reserved. */
function load(node, share = 0, resource, describe) {
  if (isGone(node)) return NONE;
  const [taken, all] = [node.allocated?.[resource], node.capacity?.[resource]];
  return [
    bar(share, 1, `${Math.round(share * 100)} %`),
    detail(all && `${describe(taken, all)} reserved`),
  ];
}

const processor = (node) =>
  load(
    node,
    node.cpuUsage,
    'cpuMilli',
    (taken, all) => `${number(taken) / 1000} of ${plural(all / 1000, 'core')}`,
  );
const memory = (node) =>
  load(node, node.memoryUsage, 'memoryBytes', (taken, all) => `${bytes(taken)} of ${bytes(all)}`);

function drainButton({ nodeId, eligibility }) {
  const common = { role: 'ROLE_OPERATOR', method: 'NodeService/DrainNode' };
  if (eligibility)
    return action('Uncordon', { ...common, request: { nodeId, eligibility: 'ELIGIBLE' } });
  const question = `Drain ${nodeId}? Its tasks move to other nodes.`;
  return action('Drain', { ...common, request: { nodeId, eligibility: 'DRAINING' }, question });
}

export function nodesPage(live, { query }) {
  const columns = [
    ['Node', name, 'name narrow'],
    [
      'Status',
      (node) => [
        stateBadge(nodeState(node)),
        node.status && detail(time(node.lastHeartbeat * 1000 || 0)),
      ],
    ],
    ['Slots', (node) => reserved(node, 'slots'), 'wide'],
    ['GPUs taken', gpus],
    ['Processor load', processor, 'wide'],
    ['Memory in use', memory, 'wide'],
    session.hasRole('ROLE_OPERATOR') && ['Action', drainButton, 'right'],
  ];
  const keep = (node) =>
    isGone(node) === (query.get('show') === 'gone') &&
    (query.get('show') !== 'gpus' || node.capacity?.gpus) &&
    query.finds(node.nodeId, nodeState(node), description(node), ...gpuModels(node));
  const whenEmpty = () =>
    query.get('show') || query.get('search')
      ? empty('No matching nodes')
      : empty(
          'No node is present',
          'Start ',
          code('workerd'),
          ' on each machine that should run tasks.',
        );
  return [
    heading('Nodes', { note: 'The machines that run tasks' }),
    toolbar(search(query, 'Name, label or GPU model'), choice(query, 'show', 'Nodes', FILTERS)),
    card(null, pagedTable(live, { source: { ...NODES, keep }, columns, whenEmpty, query })),
  ];
}
