// The curves of several train jobs, and the settings in which the jobs differ.

import { callEach } from '../api.js';
import { swatch } from '../chart.js';
import { Curves } from '../curves.js';
import { h, update } from '../dom.js';
import { NONE, commandLine, count, fields, jobDuration, pairs, taskData } from '../format.js';
import { Rounds } from '../rounds.js';
import { jobState, stateBadge } from '../states.js';
import { readJob } from '../waiting.js';
import { card, empty, excerpt, heading, link, loading, table } from '../widgets.js';

/** The style sheet has this many colours. */
export const JOBS_COMPARED_MAX = 8;

export const compareLink = (ids, text) =>
  h(
    'a',
    { class: 'button', href: `#/compare?${new URLSearchParams(ids.map((id) => ['job', id]))}` },
    text,
  );

export function comparePage(live, { query }) {
  const wanted = query.getAll('job');
  const compared = wanted
    .slice(0, JOBS_COMPARED_MAX)
    .map((name) => ({ name, rounds: new Rounds() }));
  const note =
    wanted.length > compared.length && `The first ${compared.length} of ${wanted.length} jobs`;
  const top = heading('Compare', { parent: h('a', { href: '#/jobs' }, 'Jobs'), note });
  if (!compared.length)
    return [top, card(null, empty('No jobs are selected', 'Select some in the list of jobs.'))];

  const [curves, list] = [new Curves(query), loading()];
  // Not a watch for each job: a browser opens only six connections to a host.
  live.poll(async (signal) => {
    const jobs = await callEach(compared, async (it) => {
      const { job } = await readJob(it.name, signal);
      if (it.revision !== job.revision) await it.rounds.catchUp(it.name, signal);
      it.revision = job.revision;
      return job;
    });
    curves.show(compared);
    update(list, jobTable(jobs));
  });
  return [top, curves.element, card('Jobs', list)];
}

function settings({ spec, optimizer }) {
  const { script, args, config, parameters } = taskData(spec) ?? {};
  const { seed = '0', shards } = spec.train ?? {};
  const own = {
    script,
    arguments: commandLine(args) || undefined,
    seed,
    shards,
    optimizer: optimizer?.algorithm,
  };
  return fields({ ...own, ...config, ...parameters });
}

function jobTable(jobs) {
  const all = jobs.map(settings);
  const differs = ([name, value]) =>
    all.some((other) => JSON.stringify(other.get(name)) !== JSON.stringify(value));
  const differences = (job) => {
    const own = [...all[jobs.indexOf(job)]]
      .filter(([, value]) => value !== undefined)
      .filter(differs);
    return excerpt(pairs(Object.fromEntries(own))) ?? NONE;
  };
  return table(
    [
      ['Job', (job) => [swatch(jobs.indexOf(job)), link('jobs', job.jobId)], 'name narrow'],
      ['Status', (job) => stateBadge(jobState(job))],
      ['Settings that differ', differences, 'wrap'],
      ['Rounds', (job) => count(job.roundsCommitted), 'right wide'],
      ['Duration', jobDuration, 'right wide'],
    ],
    jobs,
  );
}
