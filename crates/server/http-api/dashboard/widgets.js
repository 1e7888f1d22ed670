// The parts that pages are made of.

import { call } from './api.js';
import { h } from './dom.js';
import { NONE, ago, number } from './format.js';
import { refresh } from './live.js';
import { session } from './session.js';

const EXCERPT_CHARACTERS = 600;

/** Returns an element that a page fills later. */
export const slot = () => h('div', { class: 'slot' });
export const loading = () => h('div', { class: 'slot' }, h('p', { class: 'empty' }, 'Loading…'));
export const code = (text) => h('code', {}, text);
export const muted = (...text) => h('span', { class: 'muted' }, text);
export const detail = (text) => text && h('div', { class: 'detail' }, text);

/** Shows the beginning of a text as code. */
export function excerpt(text) {
  if (!text) return undefined;
  return code(text.length > EXCERPT_CHARACTERS ? `${text.slice(0, EXCERPT_CHARACTERS)}…` : text);
}

/** `tone` is `good`, `busy`, `warn`, `bad` or `idle`. */
export const badge = (tone, text) => h('span', { class: `badge ${tone}` }, text);

export const link = (section, id, text = id) =>
  h('a', { href: `#/${section}/${encodeURIComponent(id)}` }, text);

export function time(ms) {
  const date = new Date(number(ms));
  return number(ms) ? h('time', { title: date.toLocaleString() }, ago(date)) : NONE;
}

export function bar(value, max, text) {
  const progress = h('progress', {
    value: number(value),
    max: number(max) || 1,
    'aria-hidden': 'true',
  });
  return h('span', { class: 'bar' }, progress, h('span', {}, text));
}

export function heading(title, { parent, status, note, actions } = {}) {
  return h(
    'div',
    { class: 'heading' },
    h(
      'div',
      {},
      parent && h('p', { class: 'parent' }, parent),
      h('div', { class: 'title' }, h('h1', {}, title), status),
      note && h('p', { class: 'muted' }, note),
    ),
    h('div', { class: 'actions' }, actions),
  );
}

export function card(title, body, aside) {
  const header = title && h('header', {}, h('h2', {}, title), aside);
  return h('section', { class: 'card', 'aria-label': title }, header, body);
}

export function notice(tone, title, lines = []) {
  return h(
    'div',
    { class: `notice ${tone}` },
    h('strong', {}, title),
    lines.filter(Boolean).map((line) => h('p', {}, line)),
  );
}

export const empty = (title, ...hint) =>
  h('div', { class: 'empty' }, h('strong', {}, title), h('p', {}, hint));

/** Each tile is `[name, value, note]`. */
export function tiles(items) {
  return h(
    'dl',
    { class: 'tiles' },
    items
      .filter(Boolean)
      .map(([name, value, note]) =>
        h('div', {}, h('dt', {}, name), h('dd', {}, value), h('dd', { class: 'detail' }, note)),
      ),
  );
}

/** Each fact is `[name, value]`. Skips those without a value. */
export function facts(items) {
  return h(
    'dl',
    { class: 'facts' },
    items
      .filter(([, value]) => value)
      .map(([name, value]) => h('div', {}, h('dt', {}, name), h('dd', {}, value))),
  );
}

/**
 * Each column is `[name, cell(item), classes, order]`. A phone hides those of the class `wide`.
 * `order` is `ascending` or `descending` for the column that sorts the items.
 */
export function table(columns, items) {
  const shown = columns.filter(Boolean);
  const head = shown.map(([name, , classes, order]) =>
    h('th', { scope: 'col', class: classes, 'aria-sort': order }, name),
  );
  const row = (item) => shown.map(([, cell, classes]) => h('td', { class: classes }, cell(item)));
  return h(
    'div',
    { class: 'table' },
    h(
      'table',
      {},
      h('thead', {}, h('tr', {}, head)),
      h(
        'tbody',
        {},
        items.map((item) => h('tr', {}, row(item))),
      ),
    ),
  );
}

/** Each button is `[name, onclick]`, and is disabled without `onclick`. */
export function pager(text, buttons) {
  if (!buttons.some(([, onclick]) => onclick)) return undefined;
  // Not `disabled`, which would take the focus away.
  const button = ([name, onclick]) =>
    h(
      'button',
      { type: 'button', 'aria-disabled': String(!onclick), onclick: onclick || null },
      name,
    );
  return h('div', { class: 'pager' }, muted(text), buttons.map(button));
}

/** Returns a button that calls a method, or nothing if the user lacks `role`. */
export function action(name, { role, method, request, question }) {
  async function onclick() {
    if (question && !confirm(question)) return;
    try {
      await call(method, request);
    } catch (error) {
      alert(`${name} failed: ${error.message}`);
    }
    refresh();
  }
  return session.hasRole(role) && h('button', { type: 'button', onclick }, name);
}
