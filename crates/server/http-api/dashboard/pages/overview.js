import { call, list } from '../api.js';
import { h, update } from '../dom.js';
import { NONE, count, number, plural } from '../format.js';
import { withWaiting } from '../waiting.js';
import { badge, card, heading, loading, notice, slot, table, tiles } from '../widgets.js';
import { JOBS, JOB_COLUMNS, noJobs } from './jobs.js';
import { NODES, isGone } from './nodes.js';
import { TASKS } from './tasks.js';

const PAUSE_MS = 3000;
/** The overview counts no further, and shows a plus. */
const TASKS_COUNTED_MAX = 200;
const NODES_COUNTED_MAX = 1000;
const JOBS_SHOWN = 8;

export function overviewPage(live) {
  const [top, health, replicas, jobs] = [slot(), loading(), loading(), loading()];
  update(top, heading('Overview'));

  live.poll(async (signal) => {
    const cluster = await readCluster(signal);
    const { clusterId, nodeId, version } = cluster.state;
    const note = `Cluster ${clusterId} · replica ${nodeId} · raftgrid ${version}`;
    update(top, heading('Overview', { note }));
    update(health, verdict(cluster), numbers(cluster));
    update(replicas, replicaTable(cluster));
  }, PAUSE_MS);

  live.poll(async (signal) => {
    const source = { ...JOBS, request: { ...JOBS.request, consistency: 'LOCAL' } };
    const { items } = await list(source, JOBS_SHOWN, undefined, signal);
    update(jobs, items.length ? table(JOB_COLUMNS, await withWaiting(items, signal)) : noJobs());
  }, PAUSE_MS);

  const allJobs = h('a', { href: '#/jobs' }, 'All jobs');
  return [top, health, card('Newest jobs', jobs, allJobs), card('Replicas', replicas)];
}

async function readCluster(signal) {
  const state = await call('ClusterService/State', {}, signal);
  // Without a leader, a replica answers only with what it knows itself.
  const request = { consistency: state.leaderId ? 'LINEARIZABLE' : 'LOCAL' };
  const tasks = (statusFilter) =>
    list({ ...TASKS, request: { ...request, statusFilter } }, TASKS_COUNTED_MAX, undefined, signal);
  const [{ members = [] }, nodes, running, waiting] = await Promise.all([
    call('ClusterService/Members', request, signal),
    list({ ...NODES, request }, NODES_COUNTED_MAX, undefined, signal),
    tasks('RUNNING'),
    tasks('PENDING'),
  ]);
  const answering = members.filter((member) => member.leader || member.recentlyActive);
  const healthy = nodes.items.filter((node) => !node.status);
  return { state, members, answering, nodes, healthy, running, waiting };
}

function verdict({ state, members, answering, nodes, healthy }) {
  if (!state.leaderId) {
    return notice('bad', 'This replica knows no leader', [
      'The cluster accepts changes only while a majority of its replicas is connected.',
      'The numbers below may be old.',
    ]);
  }
  const silent = members.filter((member) => !answering.includes(member));
  // Nodes come and go. One that is only silent disappears by itself.
  const unhealthy = nodes.items.filter(
    (node) => node.status && (node.problem || !healthy.length),
  ).length;
  const problems = [
    ...silent.map((member) => `Replica ${member.nodeId} doesn't answer.`),
    state.lacksDiskSpace && 'Disks are almost full, so the replica refuses new data.',
    unhealthy > 0 && `${plural(unhealthy, 'node')} ${unhealthy === 1 ? 'is' : 'are'} not healthy.`,
    nodes.items.length === 0 && 'No node has joined, so tasks wait. Start workerd on a machine.',
  ].filter(Boolean);
  if (problems.length) return notice('warn', 'The cluster needs attention', problems);
  return notice('good', 'The cluster is healthy');
}

function numbers({ state, members, answering, nodes, healthy, running, waiting }) {
  const total = ({ items, next }) => count(items.length) + (next ? '+' : '');
  const sum = (part, resource) =>
    healthy.reduce((all, node) => all + number(node[part]?.[resource]), 0);
  const [slots, gpus] = [sum('capacity', 'slots'), sum('capacity', 'gpus')];
  const present = { ...nodes, items: nodes.items.filter((node) => !isGone(node)) };
  const gone = nodes.items.length - present.items.length;
  const nodeLink = (query, text) => h('a', { href: `#/nodes${query}` }, text);
  const gpuNote = nodes.next ? `taken, on the first ${count(nodes.items.length)} nodes` : 'taken';
  const tasks = (status, text) => h('a', { href: `#/tasks?status=${status}` }, text);
  return tiles([
    state.leaderId
      ? ['Replicas', `${answering.length} of ${members.length}`, `replica ${state.leaderId} leads`]
      : ['Replicas', count(members.length), 'no leader'],
    [
      'Nodes',
      nodeLink('', `${count(healthy.length)} of ${total(present)}`),
      ['healthy', gone > 0 && [', and ', nodeLink('?show=gone', `${count(gone)} gone`)]],
    ],
    gpus > 0 && [
      'GPUs',
      nodeLink('?show=gpus', `${count(sum('allocated', 'gpus'))} of ${count(gpus)}`),
      gpuNote,
    ],
    ['Running tasks', tasks('RUNNING', total(running)), `the nodes have ${plural(slots, 'slot')}`],
    ['Waiting tasks', tasks('PENDING', total(waiting)), 'without a node'],
  ]);
}

function replicaTable({ state, members, answering }) {
  const status = (member) => {
    if (!state.leaderId) return badge('idle', 'unknown');
    if (member.leader) return badge('busy', 'leader');
    if (!answering.includes(member)) return badge('bad', 'no answer');
    return badge('good', member.role === 'voter' ? 'follower' : member.role);
  };
  return table(
    [
      ['Replica', (member) => member.nodeId],
      ['Status', status],
      ['Address', (member) => member.clientAddress],
      [
        'Log position',
        (member) => (member.matchIndex ? count(member.matchIndex) : NONE),
        'right wide',
      ],
    ],
    members,
  );
}
