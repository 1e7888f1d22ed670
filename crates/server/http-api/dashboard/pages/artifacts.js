import { choice, search, toolbar } from '../controls.js';
import { download, modelDownload } from '../download.js';
import { NONE, bytes, number, shortDigest } from '../format.js';
import { pagedTable } from '../paged-table.js';
import { jobState, stateBadge } from '../states.js';
import { card, code, detail, empty, heading, link } from '../widgets.js';
import { JOBS } from './jobs.js';

const ARTIFACTS = {
  method: 'ArtifactService/List',
  field: 'artifacts',
  request: { newestFirst: true },
};

const title = (artifact) =>
  artifact.versions?.map((it) => `${it.name}@${it.version}`).join(', ') ??
  artifact.name ??
  artifact.key;

function fileDownload({ artifactId, versions, kind = 'artifact', state }) {
  if (state !== 'committed') return state;
  return download('Download', artifactId, versions?.[0].name ?? `${kind}-${artifactId}`);
}

const FILE_COLUMNS = [
  [
    'Artifact',
    (it) => (title(it) ? [title(it), detail(`id ${it.artifactId}`)] : it.artifactId),
    'name',
  ],
  ['Kind', (it) => it.kind ?? NONE, 'wide'],
  ['Replicas', (it) => it.holders?.join(', ') ?? (it.derived ? 'derived' : NONE), 'wide'],
  ['SHA-256', (it) => code(shortDigest(it.digest)), 'wide'],
  ['Size', (it) => bytes(it.totalBytes), 'right'],
  ['File', fileDownload, 'right'],
];

const modelName = (job) => `${job.jobId}/model@${number(job.modelVersion)}`;

const MODEL_COLUMNS = [
  ['Model', (job) => [link('jobs', job.jobId, modelName(job)), detail(job.principal)], 'name'],
  ['Its job', (job) => stateBadge(jobState(job)), 'wide'],
  ['SHA-256', (job) => code(shortDigest(job.modelDigest)), 'wide'],
  ['File', (job) => modelDownload('Download', job), 'right'],
];

export function artifactsPage(live, { query }) {
  const nothing =
    (what, ...hint) =>
    () =>
      query.get('search') ? empty(`No matching ${what}`) : empty(`No ${what} yet`, hint);
  // An artifact doesn't name its job, so the models come from the list of jobs.
  const hasModel = (job) => job.hasModel && query.finds(modelName(job), job.principal);
  const models = pagedTable(live, {
    query,
    source: { ...JOBS, keep: hasModel },
    columns: MODEL_COLUMNS,
    whenEmpty: nothing('models', 'The newest model of each train job appears here.'),
  });
  // Most artifacts are gradients and have no name.
  const keep = (it) =>
    (it.versions || query.get('show') === 'all') &&
    query.finds(title(it), it.artifactId, it.kind, it.principal);
  const files = pagedTable(live, {
    query,
    source: { ...ARTIFACTS, keep },
    columns: FILE_COLUMNS,
    whenEmpty: nothing('files', 'Store one with ', code('gridctl artifact push FILE NAME'), '.'),
  });
  return [
    heading('Artifacts', { note: 'The models and files that the cluster stores' }),
    toolbar(search(query, 'Name, owner or kind')),
    card('Models', models),
    card('Files', files, choice(query, 'show', 'Files', { '': 'Named', all: 'All' })),
  ];
}
