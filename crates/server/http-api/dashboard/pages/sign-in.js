import { call } from '../api.js';
import { h, update } from '../dom.js';
import { parseJson, sentence } from '../format.js';

const FILE_BYTES_MAX = 2 << 20;

/** Returns the token in an access file, or `text` if it is a token. */
function findToken(text) {
  const token = text.startsWith('{') ? parseJson(text)?.token : text;
  if (typeof token === 'string' && /^[!-~]+$/.test(token)) return token;
  throw new Error('this is neither a token nor an access file with a token');
}

/**
 * Calls `onToken` with a token that the replica has accepted. `reason` says why the last one
 * failed.
 */
export function signInPage(onToken, reason) {
  const problem = h('p', { class: 'problem', role: 'alert' }, reason);

  async function signIn(text) {
    try {
      const token = findToken(text.trim());
      await call('AuthService/Whoami', {}, undefined, token);
      onToken(token);
    } catch (error) {
      update(problem, sentence(error.message));
    }
  }

  async function onchange({ target }) {
    const [file] = target.files;
    if (file) await signIn(await file.slice(0, FILE_BYTES_MAX).text());
    target.value = '';
  }

  const pasted = h('input', { type: 'password', autocomplete: 'off', required: true });
  function onsubmit(event) {
    event.preventDefault();
    signIn(pasted.value);
  }

  return h(
    'form',
    { class: 'card sign-in', onsubmit },
    h('h1', {}, 'Sign in'),
    h('p', { class: 'muted' }, 'Use the access file that an admin gave you.'),
    h('label', {}, 'Choose an access file', h('input', { type: 'file', onchange })),
    h('label', {}, 'Or paste an access file or a token', pasted),
    problem,
    h('button', { class: 'primary' }, 'Sign in'),
    h('p', { class: 'detail' }, 'The browser keeps the token only for this tab.'),
  );
}
