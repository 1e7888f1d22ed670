import { NONE, count, resources } from '../format.js';
import { session } from '../session.js';
import { action, badge, bar, card, code, detail, empty, heading, pagedTable, time } from '../widgets.js';

export const NODES = { method: 'NodeService/ListNodes', field: 'nodes', hasLimit: false };

function status(node) {
  if (node.status === 'UNHEALTHY') return badge('bad', 'unhealthy');
  if (node.status === 'UNKNOWN') return badge('warn', 'late');
  return node.eligibility ? badge('warn', node.eligibility.toLowerCase()) : badge('good', 'healthy');
}

function description(node) {
  const labels = (node.labels ?? []).map(({ key, value = '' }) => `${key}=${value}`);
  return [node.address, node.cloudProvider, node.region, ...labels].filter(Boolean).join(' · ');
}

function slots({ allocated, capacity }) {
  if (!capacity?.slots) return count(allocated?.slots);
  return bar(allocated?.slots, capacity.slots, `${count(allocated?.slots)} / ${count(capacity.slots)}`);
}

const percent = (share = 0) => `${Math.round(share * 100)} %`;

function drainButton({ nodeId, eligibility }) {
  const common = { role: 'ROLE_OPERATOR', method: 'NodeService/DrainNode' };
  if (eligibility) return action('Uncordon', { ...common, request: { nodeId, eligibility: 'ELIGIBLE' } });
  const question = `Drain ${nodeId}? Its tasks move to other nodes.`;
  return action('Drain', { ...common, request: { nodeId, eligibility: 'DRAINING' }, question });
}

export function nodesPage(live) {
  const columns = [
    ['Node', (node) => [node.nodeId, detail(node.problem ?? description(node))], 'name'],
    ['Status', status],
    ['Slots', slots],
    ['Capacity', (node) => resources({ ...node.capacity, slots: 0 }) || NONE, 'wide'],
    ['CPU', (node) => percent(node.cpuUsage), 'right wide'],
    ['Memory', (node) => percent(node.memoryUsage), 'right wide'],
    ['Heartbeat', (node) => time(node.lastHeartbeat * 1000 || 0), 'right wide'],
    session.hasRole('ROLE_OPERATOR') && ['Action', drainButton, 'right'],
  ];
  const noNodes = () => empty('No nodes yet', 'Start ', code('workerd'), ' on each machine that should run tasks.');
  return [
    heading('Nodes', { note: 'The machines that run tasks' }),
    card(null, pagedTable(live, NODES, columns, noNodes)),
  ];
}
