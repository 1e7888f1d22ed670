// The settings of a page. They are in its URL, so that a link or a reload restores them.

export class Query {
  #parameters;
  #listeners = [];

  constructor(text) {
    this.#parameters = new URLSearchParams(text);
  }

  /** Returns '' for a setting that has its default. */
  get(name) {
    return this.#parameters.get(name) ?? '';
  }

  getAll(name) {
    return [...new Set(this.#parameters.getAll(name))];
  }

  /** Changes the URL without a new entry in the history. The page stays as it is. */
  set(name, ...values) {
    this.#parameters.delete(name);
    for (const value of values.filter(Boolean)) this.#parameters.append(name, value);
    const [path] = location.hash.split('?');
    history.replaceState(null, '', this.#parameters.size ? `${path}?${this.#parameters}` : path);
    for (const listener of this.#listeners) listener(name);
  }

  /** Calls `listener(name)` after each change. */
  onChange(listener) {
    this.#listeners.push(listener);
  }

  /** Whether each word of the setting `search` is in one of the texts, in any case. */
  finds(...texts) {
    const all = texts.join(' ').toLowerCase();
    return this.get('search')
      .toLowerCase()
      .split(/\s+/)
      .every((word) => all.includes(word));
  }
}
