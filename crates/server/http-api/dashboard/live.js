// Keeps a page up to date. Its loops pause while the tab is hidden, and retry after a lost
// connection.

import { ApiError } from './api.js';
import { update } from './dom.js';

const POLL_PAUSE_MS = 2000;
const RETRY_PAUSE_MS = 1000;
const RETRY_PAUSE_MAX_MS = 4000;
/** A stream has recovered if it hasn't failed for this long. It may have nothing to send. */
const STREAM_RECOVERY_MS = 1000;
/** A poll pauses this many times as long as it took, so that slow calls become rare. */
const PAUSE_FACTOR = 5;
const PAUSE_MAX_MS = 30_000;
/** Errors that a retry doesn't fix. */
const PERMANENT = [
  'UNAUTHENTICATED',
  'PERMISSION_DENIED',
  'NOT_FOUND',
  'INVALID_ARGUMENT',
  'UNIMPLEMENTED',
];

/** A step returns this to end its loop. */
export const DONE = Symbol('done');

let interruption = new AbortController();

/** Interrupts the calls and pauses of all loops. They continue at once if the tab is visible. */
export function refresh() {
  const old = interruption;
  interruption = new AbortController();
  old.abort();
}
document.addEventListener('visibilitychange', refresh);
window.addEventListener('online', refresh);

/** Waits until `signal` aborts, or for `ms` milliseconds if they are given. */
function pause(signal, ms) {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve();
    const end = () => {
      signal.removeEventListener('abort', end);
      resolve();
    };
    signal.addEventListener('abort', end);
    if (ms !== undefined) setTimeout(end, ms);
  });
}

/** The loops of one page. `onFailure` gets the first permanent error, which ends them all. */
export class Live {
  #life = new AbortController();
  /** The error of each step that fails now. */
  #problems = new Map();
  #onFailure;

  constructor(onFailure) {
    this.#onFailure = onFailure;
  }

  close() {
    this.#life.abort();
    this.#problems.clear();
    this.#showProblem();
  }

  /** Runs `step(signal)` again and again. */
  poll(step, pauseMs = POLL_PAUSE_MS) {
    this.#repeat(step, (tookMs) =>
      Math.max(pauseMs, Math.min(tookMs * PAUSE_FACTOR, PAUSE_MAX_MS)),
    );
  }

  /** Like `poll`, for a step that reads a stream. The step remembers its position. */
  follow(step) {
    const attempt = async (signal) => {
      const timer = setTimeout(() => this.#setProblem(attempt, null), STREAM_RECOVERY_MS);
      return step(signal).finally(() => clearTimeout(timer));
    };
    this.#repeat(attempt, (tookMs) => Math.max(0, RETRY_PAUSE_MS - tookMs));
  }

  async #repeat(step, pauseAfter) {
    let failures = 0;
    while (!this.#life.signal.aborted) {
      const signal = AbortSignal.any([this.#life.signal, interruption.signal]);
      if (document.hidden) {
        await pause(signal);
        continue;
      }
      const start = performance.now();
      try {
        const outcome = await step(signal);
        failures = 0;
        this.#setProblem(step, null);
        if (outcome === DONE) return;
        await pause(signal, pauseAfter(performance.now() - start));
      } catch (error) {
        if (signal.aborted || error.code === 'SILENT') continue;
        if (!(error instanceof ApiError) || PERMANENT.includes(error.code)) {
          this.close();
          return this.#onFailure(error);
        }
        // The streams have probably lost their connections, too, but would notice it much later.
        if (error.code === 'UNREACHABLE' && this.#problems.size === 0) refresh();
        this.#setProblem(step, error);
        await pause(signal, Math.min(RETRY_PAUSE_MS * 2 ** failures++, RETRY_PAUSE_MAX_MS));
      }
    }
  }

  #setProblem(step, error) {
    if (this.#life.signal.aborted) return;
    if (error) this.#problems.set(step, error);
    else this.#problems.delete(step);
    this.#showProblem();
  }

  #showProblem() {
    const [error] = this.#problems.values();
    update(document.getElementById('connection'), error && `${error.message}. Trying again…`);
  }
}
