import { NONE, bytes, shortDigest } from '../format.js';
import { badge, card, code, detail, empty, filters, heading, pagedTable } from '../widgets.js';

const ARTIFACTS = { method: 'ArtifactService/List', field: 'artifacts' };

function name(artifact) {
  const versions = artifact.versions?.map((it) => `${it.name}@${it.version}`).join(', ');
  const title = versions ?? artifact.name ?? artifact.key;
  return title ? [title, detail(`id ${artifact.artifactId}`)] : artifact.artifactId;
}

const COLUMNS = [
  ['Artifact', name, 'name'],
  ['Kind', (it) => it.kind ?? NONE],
  ['State', (it) => badge(it.state === 'committed' ? 'good' : 'idle', it.state), 'wide'],
  ['Replicas', (it) => it.holders?.join(', ') ?? (it.derived ? 'derived' : NONE), 'wide'],
  ['SHA-256', (it) => code(shortDigest(it.digest)), 'wide'],
  ['Size', (it) => bytes(it.totalBytes), 'right'],
];

export function artifactsPage(live, { query }) {
  // Most artifacts are gradients and have no name.
  const showsAll = query.has('all');
  const source = showsAll ? ARTIFACTS : { ...ARTIFACTS, keep: (it) => it.versions };
  const title = showsAll ? 'No artifacts yet' : 'No artifact has a name yet';
  const noArtifacts = () => empty(title, 'Store a file with ', code('gridctl artifact push FILE NAME'), '.');
  const choices = [['Named', '#/artifacts', !showsAll], ['All', '#/artifacts?all', showsAll]];
  return [
    heading('Artifacts', {
      note: ['Download one with ', code('gridctl artifact get')],
      actions: filters('Names', choices),
    }),
    card(null, pagedTable(live, source, COLUMNS, noArtifacts)),
  ];
}
