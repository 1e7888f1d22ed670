// A table that shows one page of a list of the API, and keeps it up to date.

import { list, listAll } from './api.js';
import { throttled, update } from './dom.js';
import { count } from './format.js';
import { refresh } from './live.js';
import { empty, loading, pager, table } from './widgets.js';

export const PAGE_SIZE = 50;
const TYPING_PAUSE_MS = 300;
/** The settings of a page that select the items of its lists. */
const FILTERS = ['search', 'status', 'show'];

/**
 * `source` is that of `list`, or a function that returns it for the current settings of `query`.
 * `source.complete(items, signal)` can add data to the items of a page.
 *
 * The API lists the oldest item first. For `newestFirst`, the table must read the whole list. If
 * the list is too long for that, the table keeps the order of the API, and says so.
 */
export function pagedTable(live, { source, columns, whenEmpty, query, newestFirst }) {
  const element = loading();
  /** Where each page after the first begins: a page token, or an index into the whole list. */
  let starts = [];
  let isTooLong = false;
  const turnTo = (wanted) => () => {
    starts = wanted;
    refresh();
  };

  const reload = throttled(refresh, TYPING_PAUSE_MS);
  query?.onChange((name) => {
    if (!FILTERS.includes(name)) return;
    [starts, isTooLong] = [[], false];
    reload();
  });

  async function readPage(current, signal) {
    if (newestFirst && !isTooLong) {
      const { items, isComplete } = await listAll(current, signal);
      const start = starts.at(-1) ?? 0;
      const end = start + PAGE_SIZE;
      const text = `Page ${starts.length + 1} of ${count(Math.ceil(items.length / PAGE_SIZE))}, newest first`;
      if (isComplete) return { items: items.reverse().slice(start, end), next: end < items.length && end, text };
      [starts, isTooLong] = [[], true];
    }
    const order = isTooLong ? ', oldest first: the list is too long to reverse' : '';
    return { ...await list(current, PAGE_SIZE, starts.at(-1), signal), text: `Page ${starts.length + 1}${order}` };
  }

  live.poll(async (signal) => {
    const current = typeof source === 'function' ? source() : source;
    const { items, next, text } = await readPage(current, signal);
    const shown = await current.complete?.(items, signal) ?? items;
    const nothing = next || starts.length ? () => empty('Nothing on this page') : whenEmpty;
    update(element,
      shown.length ? table(columns, shown) : nothing(),
      pager(text, [
        ['Previous', starts.length > 0 && turnTo(starts.slice(0, -1))],
        ['Next', next && turnTo([...starts, next])],
      ], isTooLong));
  });
  return element;
}
