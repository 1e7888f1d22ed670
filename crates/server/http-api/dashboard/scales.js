// The axes of a chart. A scale has `ticks`, their `label`, and the `share` of the axis below a
// value.

import { count, duration, metric } from './format.js';

const VALUE_TICKS = 6;
const TIME_STEPS_MS = [
  0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200,
].map((seconds) => seconds * 1000);
const DAY_MS = 86_400_000;

/** Returns 1, 2 or 5 times a power of ten, and at least `rough`. */
function roundStep(rough) {
  const power = 10 ** Math.floor(Math.log10(rough));
  return power * ([1, 2, 5].find((factor) => factor * power >= rough) ?? 10);
}

/** Returns the multiples of `step` that cover `low` to `high`: at least two. */
function multiples(low, high, step) {
  const first = Math.floor(low / step);
  const length = Math.max(2, Math.ceil(high / step) - first + 1);
  return Array.from({ length }, (_, index) => (first + index) * step);
}

function valueTicks(low, high) {
  // The labels have few digits, so an almost constant value needs a wider range.
  return multiples(
    low,
    high,
    roundStep(Math.max((high - low) / VALUE_TICKS, Math.abs(high) / 100) || 1),
  );
}

function valueScale(ticks, transform) {
  const [low, high] = [ticks[0], ticks.at(-1)].map(transform);
  return { ticks, label: metric, share: (value) => (transform(value) - low) / (high - low) };
}

export const linearScale = (low, high) => valueScale(valueTicks(low, high), (value) => value);

/** `low` must be above 0. */
export function logScale(low, high) {
  const [from, to] = [low, high].map((value) => Math.log10(value));
  // A narrow range has too few powers of ten. Below a factor of 3, even steps never begin at 0.
  if (high / low < 3) return valueScale(valueTicks(low, high), (value) => Math.log10(value));
  const powers = multiples(from, to, Math.ceil((to - from) / VALUE_TICKS)).map(
    (exponent) => 10 ** exponent,
  );
  const all = to - from > 2.5 ? powers : powers.flatMap((power) => [power, 2 * power, 5 * power]);
  const first = Math.max(
    0,
    all.findLastIndex((tick) => tick <= low),
  );
  const ticks = all.slice(first).filter((_, at) => at === 0 || all[first + at - 1] < high);
  return valueScale(ticks, (value) => Math.log10(value));
}

function scaleFromZero(end, step, label) {
  const ticks = multiples(0, end, step).filter((tick) => tick <= end);
  return { ticks, label, share: (value) => value / (end || 1) };
}

/** `wanted` is about the number of ticks. */
export const roundScale = (last, wanted) =>
  scaleFromZero(last, roundStep(Math.max(1, last / wanted)), count);

export function timeScale(endMs, wanted) {
  const rough = endMs / wanted;
  const step = TIME_STEPS_MS.find((ms) => ms >= rough) ?? DAY_MS * Math.ceil(rough / DAY_MS);
  return scaleFromZero(endMs, step, (ms) => (ms ? duration(ms).replace(/\.0| 0 \w+$/, '') : '0'));
}
