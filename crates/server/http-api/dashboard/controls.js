// Inputs that change a setting of a `Query`. They keep their own state, so create each one once.

import { h } from './dom.js';

export const toolbar = (...controls) => h('div', { class: 'toolbar' }, controls);

/** `hint` names the fields that the page passes to `query.finds`. */
export function search(query, hint) {
  return h('input', {
    type: 'search',
    'aria-label': 'Search',
    placeholder: hint,
    value: query.get('search'),
    oninput: (event) => query.set('search', event.target.value),
  });
}

/** `options` has a text for each value. The value '' is the default. */
export function choice(query, name, label, options) {
  const current = Object.hasOwn(options, query.get(name)) ? query.get(name) : '';
  const option = ([value, text]) =>
    h(
      'label',
      {},
      h('input', {
        type: 'radio',
        name,
        checked: value === current,
        onchange: () => query.set(name, value),
      }),
      text,
    );
  return h(
    'div',
    { class: 'choice', role: 'radiogroup', 'aria-label': label },
    Object.entries(options).map(option),
  );
}

/** Sets a whole number from 0 to `max`. */
export function slider(query, name, label, max) {
  const onchange = ({ target }) => query.set(name, target.valueAsNumber);
  const input = h('input', { type: 'range', max, value: query.get(name) || 0, oninput: onchange });
  return h('label', { class: 'slider' }, label, input);
}
