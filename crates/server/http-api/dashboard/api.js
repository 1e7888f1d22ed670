// Calls the HTTP API. Its JSON omits default values, and has 64-bit integers as strings.

import { session } from './session.js';

const CALL_TIMEOUT_MS = 15_000;
/** A stream without data may have lost its connection, for example while the machine slept. */
const STREAM_SILENCE_MS = 30_000;
/** Calls that may fill one page of a list. A response can be empty although more follow. */
const CALLS_PER_PAGE_MAX = 20;
/** If the browser drops items, each call asks for twice as many, up to this number. */
const SCAN_LIMIT = 500;
/** `listAll` reads no more items than this. */
const ITEMS_READ_MAX = 5000;
const ITEMS_PER_CALL_MAX = 1000;
/** A browser opens six connections to a host. Further calls would wait, and might time out. */
const CALLS_AT_ONCE = 4;

/** `code` is a gRPC status such as NOT_FOUND, or UNREACHABLE, or SILENT for a quiet stream. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message || code);
    this.code = code;
  }
}

function asApiError(error) {
  if (error instanceof ApiError) return error;
  return new ApiError('UNREACHABLE', 'No connection to the replica');
}

async function post(method, request, signal, token) {
  const headers = { 'Content-Type': 'application/json' };
  if (token) headers.Authorization = `Bearer ${token}`;
  const body = JSON.stringify(request);
  const response = await fetch(`/v1/${method}`, { method: 'POST', headers, body, signal });
  if (response.ok) return response;
  // A proxy answers without JSON.
  const { code, message } = await response.json().catch(() => ({}));
  throw new ApiError(code ?? 'UNAVAILABLE', message ?? `HTTP status ${response.status}`);
}

/** Returns the response of a method such as `JobService/List`, or throws an `ApiError`. */
export async function call(method, request, signal, token = session.token) {
  const signals = [AbortSignal.timeout(CALL_TIMEOUT_MS), signal].filter(Boolean);
  try {
    return await (await post(method, request, AbortSignal.any(signals), token)).json();
  } catch (error) {
    throw asApiError(error);
  }
}

/** Returns what `ask` returns for each item. Only a few of these calls run at once. */
export async function callEach(items, ask) {
  const answers = [];
  for (let start = 0; start < items.length; start += CALLS_AT_ONCE) {
    answers.push(
      ...(await Promise.all(items.slice(start, start + CALLS_AT_ONCE).map((item) => ask(item)))),
    );
  }
  return answers;
}

/** Yields the messages of a streaming method. Returns only if the replica ends the stream. */
export async function* stream(method, request, signal) {
  const connection = new AbortController();
  const giveUp = () => connection.abort(new ApiError('SILENT'));
  let timer = setTimeout(giveUp, STREAM_SILENCE_MS);
  try {
    const signals = AbortSignal.any([signal, connection.signal]);
    const response = await post(method, request, signals, session.token);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = '';
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      clearTimeout(timer);
      timer = setTimeout(giveUp, STREAM_SILENCE_MS);
      const events = (rest + part.value).split(/\r?\n\r?\n/);
      rest = events.pop();
      for (const event of events) {
        const type = event.match(/^event: ?(.*)/m)?.[1];
        if (type === 'end') return;
        // Not `.*`, which stops at U+2028 inside a string.
        const data = event.match(/(?:^|\n)data: ?([^\n]*)/)?.[1];
        if (!data) continue;
        const message = JSON.parse(data);
        if (type === 'error') throw new ApiError(message.code, message.message);
        yield message;
      }
    }
    throw new Error('the stream broke');
  } catch (error) {
    throw asApiError(connection.signal.reason ?? error);
  } finally {
    clearTimeout(timer);
    connection.abort();
  }
}

/**
 * Returns `{ items, next }`: about `size` items from `pageToken` on, and the token of the rest.
 * `source.field` names the items in the response. `source.keep` can select some of them.
 */
export async function list(source, size, pageToken, signal) {
  const { method, field, request, keep, hasLimit = true } = source;
  const items = [];
  let next = pageToken;
  for (let calls = 0; calls < CALLS_PER_PAGE_MAX && items.length < size; calls++) {
    const limit = hasLimit && {
      limit: Math.min((size - items.length) * (keep ? 2 ** calls : 1), SCAN_LIMIT),
    };
    const response = await call(method, { ...request, ...limit, pageToken: next }, signal);
    items.push(...(response[field] ?? []).filter(keep ?? Boolean));
    next = response.nextPageToken;
    if (!next) break;
  }
  return { items, next };
}

/**
 * Like `list`, but returns `{ items, isComplete }`: all items, or the oldest of a very long list.
 */
export async function listAll({ method, field, request, keep = Boolean }, signal) {
  const items = [];
  let pageToken;
  for (let calls = 0, read = 0; calls < CALLS_PER_PAGE_MAX && read < ITEMS_READ_MAX; calls++) {
    const response = await call(
      method,
      { ...request, limit: ITEMS_PER_CALL_MAX, pageToken },
      signal,
    );
    const page = response[field] ?? [];
    items.push(...page.filter(keep));
    read += page.length;
    pageToken = response.nextPageToken;
    if (!pageToken) break;
  }
  return { items, isComplete: !pageToken };
}
