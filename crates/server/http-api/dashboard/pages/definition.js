// What a job runs, and what it has returned.

import { download } from '../download.js';
import { h } from '../dom.js';
import {
  commandLine,
  fields,
  metric,
  pairs,
  parseJson,
  plural,
  resources,
  taskData,
  valueText,
} from '../format.js';
import { card, empty, excerpt, facts, link } from '../widgets.js';

const RESULTS_SHOWN = 24;

/**
 * Prefers the versions that the job's first attempt has resolved to those that the user asked for.
 */
function packages({ pins = [], spec: { task = {} } }) {
  const pinned = pins.find(({ key }) => key.startsWith('packages '))?.value;
  if (pinned?.startsWith('sha256:')) return excerpt(`uv.lock ${pinned}`);
  const lines = (pinned ?? task.requirements)
    ?.split('\n')
    .filter((line) => line && !line.startsWith('#'));
  if (lines?.length) return h('pre', { class: 'lines', tabindex: 0 }, lines.join('\n'));
  return excerpt(task.requirementsFile) ?? `those of the ${task.image ? 'image' : 'worker'}`;
}

function optimizer({ algorithm, learningRate }) {
  return `${algorithm}, learning rate ${metric(learningRate ?? 0)}`;
}

export function definition(job) {
  const { task = {}, array, train = array?.train } = job.spec;
  const data = taskData(job.spec) ?? {};
  const image = job.pins?.find(({ key }) => key === `image ${task.image}`)?.value ?? task.image;
  const outputs = [...(task.outputs ?? []), ...(task.optionalOutputs ?? [])];
  const stored = `#/artifacts?${new URLSearchParams({ search: `${job.jobId}/ outputs/` })}`;
  const rows = facts([
    ['Script', excerpt(data.script ?? data.code)],
    ['Command', excerpt(commandLine(data.argv))],
    ['Arguments', excerpt(commandLine(data.args))],
    ['Parameters', excerpt(pairs(data.parameters))],
    ['Config', excerpt(pairs(data.config))],
    ['Inputs', excerpt(pairs(data.inputs))],
    ['Outputs', outputs.length > 0 && h('a', { href: stored }, outputs.join(', '))],
    ['Begins at', train?.origin && link('jobs', train.origin.split('@')[0], train.origin)],
    // A branch without a seed has that of its origin.
    ['Seed', train && (train.seed ?? (!train.origin && '0'))],
    ['Size', train && `${plural(train.shards, 'shard')}, ${plural(train.trainers, 'trainer')}`],
    ['Optimizer', job.optimizer?.algorithm && optimizer(job.optimizer)],
    ['Image', excerpt(image)],
    ['Packages', (data.script || data.code) && packages(job)],
    ['Each task needs', resources(task.resources)],
    ['Queue', task.queue],
  ]);
  const bundle =
    task.bundleArtifact && download('Download code', task.bundleArtifact, `${job.jobId}.tar`);
  return rows.hasChildNodes() && card('Definition', rows, bundle);
}

export function result({ resultJson }) {
  if (!resultJson) return card('Result', empty('No result', 'A script sets it with job.result.'));
  const values = [...fields(parseJson(resultJson) ?? resultJson)].slice(0, RESULTS_SHOWN);
  const show = (value) =>
    typeof value === 'number' ? h('strong', {}, valueText(value)) : excerpt(valueText(value));
  return card('Result', facts(values.map(([name, value]) => [name, show(value)])));
}
