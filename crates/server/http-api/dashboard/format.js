// Turns values of the API into text. An omitted number is 0.

export const NONE = '–';

const FIELD_DEPTH_MAX = 3;

const integers = new Intl.NumberFormat('en');
const decimals = new Intl.NumberFormat('en', { maximumSignificantDigits: 4 });

export const number = (value) => Number(value ?? 0);
export const count = (value) => integers.format(number(value));
export const plural = (value, noun) => `${count(value)} ${noun}${number(value) === 1 ? '' : 's'}`;
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const clock = (ms) => new Date(number(ms)).toLocaleTimeString('en-GB');

/** `PHASE_RETRIES_EXHAUSTED` becomes `retries exhausted`. */
export const enumWords = (name) => name.toLowerCase().split('_').slice(1).join(' ');

export function metric(value) {
  if (!Number.isFinite(value)) return NONE;
  const size = Math.abs(value);
  if (size === 0 || (size >= 1e-3 && size < 1e6)) return decimals.format(value);
  return value.toExponential(2).replace(/\.?0+e/, 'e');
}

export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB'];
  const power = Math.floor(Math.log2(Math.max(1, number(value))) / 10);
  return `${Number((number(value) / 1024 ** power).toFixed(1))} ${units[power]}`;
}

export function duration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  const seconds = Math.floor(ms / 1000);
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
}

export function ago(ms) {
  const minutes = Math.floor((Date.now() - ms) / 60_000);
  if (minutes < 1) return 'just now';
  if (minutes < 60) return `${minutes} min ago`;
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? `${hours} h ago` : `${Math.floor(hours / 24)} d ago`;
}

export const jobDuration = (job) => duration((job.finishedAtMs ?? Date.now()) - job.createdAtMs);

/** Returns the type of a job, such as `train` or `python sweep`. */
export function jobKind({ spec = {}, calls }) {
  if (calls) return 'executor';
  const type = spec.type === 'training' ? 'train' : spec.type;
  return [type, spec.sweep ? 'sweep' : spec.array && 'array'].filter(Boolean).join(' ');
}

export function decodeBase64(text = '') {
  // A loop is many times faster than `Uint8Array.from`, and a download decodes megabytes.
  const letters = atob(text);
  const data = new Uint8Array(letters.length);
  for (let at = 0; at < data.length; at++) data[at] = letters.charCodeAt(at);
  return data;
}

/** Returns the first 12 hexadecimal digits of a digest. */
export function shortDigest(base64) {
  const head = [...decodeBase64(base64).slice(0, 6)];
  return head.map((byte) => byte.toString(16).padStart(2, '0')).join('') || NONE;
}

/** Returns `undefined` if `text` isn't JSON. */
export function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Returns the numbers of a JSON object as a `Map`, with the loss first. */
export function metrics(json) {
  const entries = Object.entries(parseJson(json) ?? {}).filter(([, it]) => Number.isFinite(it));
  return new Map(entries.sort(([a], [b]) => (b === 'loss') - (a === 'loss')));
}

/** Returns the `taskData` of a task or a job's spec, or `undefined` if it isn't JSON. */
export const taskData = (owner) =>
  parseJson(new TextDecoder().decode(decodeBase64(owner.taskData)));

/** Returns the leaves of a JSON value as a `Map`, with names such as `test.accuracy`. */
export function fields(value, path = []) {
  const isObject = value !== null && typeof value === 'object' && !Array.isArray(value);
  if (!isObject || path.length === FIELD_DEPTH_MAX)
    return new Map([[path.join('.') || 'value', value]]);
  return new Map(
    Object.entries(value).flatMap(([name, inner]) => [...fields(inner, [...path, name])]),
  );
}

/** Rounds a number with a fraction. */
export function valueText(value) {
  if (typeof value === 'number') return Number.isInteger(value) ? String(value) : metric(value);
  return typeof value === 'string' ? value : JSON.stringify(value);
}

/** `{ lr: 0.1, net: 'small' }` becomes `lr=0.1 net=small`. */
export function pairs(object) {
  const text = (value) => (typeof value === 'string' ? value : JSON.stringify(value));
  return [...fields(object ?? {})].map(([name, value]) => `${name}=${text(value)}`).join(' ');
}

/** Quotes the words as a shell needs them. */
export function commandLine(words) {
  const quote = (word) =>
    /^[\w@%+=:,./-]+$/.test(word) ? word : `'${String(word).replaceAll("'", "'\\''")}'`;
  return Array.isArray(words) ? words.map(quote).join(' ') : undefined;
}

export function resources({ cpuMilli, memoryBytes, gpus, slots } = {}) {
  const parts = [
    slots && plural(slots, 'slot'),
    cpuMilli && plural(cpuMilli / 1000, 'core'),
    memoryBytes && bytes(memoryBytes),
    gpus && plural(gpus, 'GPU'),
  ];
  return parts.filter(Boolean).join(' · ');
}
