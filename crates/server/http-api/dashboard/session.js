// The token and the identity of the user. The token lives only as long as the tab.

const TOKEN_KEY = 'raftgrid-token';
const ROLES = ['ROLE_READER', 'ROLE_SUBMITTER', 'ROLE_OPERATOR', 'ROLE_ADMIN'];

export const session = {
  /** The answer of Whoami, or `null` before it. */
  identity: null,

  get token() {
    return sessionStorage.getItem(TOKEN_KEY);
  },

  /** Sets the token, or forgets it if `token` is `null`. */
  useToken(token) {
    if (token) sessionStorage.setItem(TOKEN_KEY, token);
    else sessionStorage.removeItem(TOKEN_KEY);
    this.identity = null;
  },

  /** Whether the user has this role or a stronger one. The replica checks it again. */
  hasRole(role) {
    return ROLES.indexOf(this.identity?.role) >= ROLES.indexOf(role);
  },
};
