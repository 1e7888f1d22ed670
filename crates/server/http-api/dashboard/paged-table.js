// A table that shows one page of a list of the API, and keeps it up to date.

import { list } from './api.js';
import { throttled, update } from './dom.js';
import { refresh } from './live.js';
import { empty, loading, pager, table } from './widgets.js';

export const PAGE_SIZE = 50;
const TYPING_PAUSE_MS = 300;
/** The settings of a page that select the items of its lists. */
const FILTERS = ['search', 'status', 'show'];

/**
 * `source` is that of `list`, or a function that returns it for the current settings of `query`.
 * `source.complete(items, signal)` can add data to the items of a page.
 */
export function pagedTable(live, { source, columns, whenEmpty, query }) {
  const element = loading();
  /** The token of each page after the first. */
  let starts = [];
  const turnTo = (wanted) => () => {
    starts = wanted;
    refresh();
  };

  const reload = throttled(refresh, TYPING_PAUSE_MS);
  query?.onChange((name) => {
    if (!FILTERS.includes(name)) return;
    starts = [];
    reload();
  });

  live.poll(async (signal) => {
    const current = typeof source === 'function' ? source() : source;
    const { items, next } = await list(current, PAGE_SIZE, starts.at(-1), signal);
    const shown = (await current.complete?.(items, signal)) ?? items;
    const nothing = next || starts.length ? () => empty('Nothing on this page') : whenEmpty;
    update(
      element,
      shown.length ? table(columns, shown) : nothing(),
      pager(`Page ${starts.length + 1}`, [
        ['Previous', starts.length > 0 && turnTo(starts.slice(0, -1))],
        ['Next', next && turnTo([...starts, next])],
      ]),
    );
  });
  return element;
}
