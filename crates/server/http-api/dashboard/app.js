// Shows the page that the hash of the URL names, such as #/jobs/digits.

import { ApiError, call } from './api.js';
import { h, update } from './dom.js';
import { enumWords, sentence } from './format.js';
import { DONE, Live } from './live.js';
import { artifactsPage } from './pages/artifacts.js';
import { comparePage } from './pages/compare.js';
import { jobPage } from './pages/job.js';
import { jobsPage } from './pages/jobs.js';
import { nodesPage } from './pages/nodes.js';
import { overviewPage } from './pages/overview.js';
import { queuesPage } from './pages/queues.js';
import { signInPage } from './pages/sign-in.js';
import { taskPage } from './pages/task.js';
import { tasksPage } from './pages/tasks.js';
import { Query } from './query.js';
import { session } from './session.js';
import { badge, card, empty, loading } from './widgets.js';

const SECTIONS = [
  { path: '', name: 'Overview', page: overviewPage },
  { path: 'jobs', name: 'Jobs', page: jobsPage, itemPage: jobPage },
  { path: 'tasks', name: 'Tasks', page: tasksPage, itemPage: taskPage },
  { path: 'nodes', name: 'Nodes', page: nodesPage },
  { path: 'artifacts', name: 'Artifacts', page: artifactsPage },
  { path: 'queues', name: 'Queues', page: queuesPage },
  { path: 'compare', name: 'Compare', page: comparePage, parent: 'jobs' },
];

const main = document.querySelector('main');
let live = null;

function parseRoute() {
  const [, path, id, query] = location.hash.match(/^#?\/?([^/?]*)\/?([^?]*)\??(.*)/);
  try {
    return { path, id: decodeURIComponent(id), query: new Query(query) };
  } catch {
    return {};
  }
}

function show(title, content) {
  document.title = `${title} · raftgrid`;
  main.replaceChildren(h('div', { class: 'page' }, content));
}

function showHeader(current) {
  const { identity, token } = session;
  const entry = ({ path, name }) =>
    h('a', { href: `#/${path}`, 'aria-current': path === current && 'page' }, name);
  update(
    document.getElementById('sections'),
    identity && SECTIONS.filter((it) => !it.parent).map(entry),
  );
  update(
    document.getElementById('identity'),
    identity && [
      h('span', { class: 'principal' }, identity.principal),
      badge('plain', enumWords(identity.role ?? 'ROLE_NONE')),
      token && h('button', { type: 'button', onclick: () => useToken(null) }, 'Sign out'),
      !token && !identity.proof && h('a', { href: '#/sign-in' }, 'Sign in'),
    ],
  );
}

function useToken(token) {
  session.useToken(token);
  if (parseRoute().path === 'sign-in') location.hash = '#/';
  else route();
}

function showFailure(error) {
  if (error.code === 'UNAUTHENTICATED') {
    const reason = session.token && sentence(error.message);
    session.useToken(null);
    showHeader();
    return show('Sign in', signInPage(useToken, reason));
  }
  if (!(error instanceof ApiError)) console.error(error);
  const title = error.code === 'NOT_FOUND' ? 'Not found' : 'This page failed to load';
  show(title, card(null, empty(title, sentence(error.message))));
}

function route() {
  live?.close();
  live = new Live(showFailure);
  const { path, id, query } = parseRoute();
  const section = SECTIONS.find((it) => it.path === path);
  showHeader(section?.parent ?? path);
  if (path === 'sign-in') return show('Sign in', signInPage(useToken));
  if (!session.identity) {
    show('Loading', loading());
    return live.poll(async (signal) => {
      session.identity = (await call('AuthService/Whoami', {}, signal)).identity ?? {};
      route();
      return DONE;
    });
  }
  const page = id ? section?.itemPage : section?.page;
  if (page) show(id || section.name, page(live, { id, query }));
  else showFailure(new ApiError('NOT_FOUND', 'the dashboard has no such page'));
}

document.getElementById('skip').onclick = () => main.focus();
window.addEventListener('hashchange', () => {
  route();
  window.scrollTo(0, 0);
  main.focus({ preventScroll: true });
});
route();
