// The calls of a Python executor.

import { count, number, sentence } from '../format.js';
import { notice } from '../widgets.js';

const STATES = ['waiting', 'running', 'finished', 'failed'];

export const callTiles = (calls) =>
  STATES.map((state) => [`${sentence(state)} calls`, count(number(calls[state]))]);

/** Returns the counts with the most frequent exception, for a row of a list. */
export function callSummary(calls) {
  const counts = STATES.map((state) => `${count(number(calls[state]))} ${state}`).join(', ');
  const [first] = calls.exceptions ?? [];
  return first ? `calls: ${counts} (${first.text})` : `calls: ${counts}`;
}

export function exceptions(calls) {
  const lines = calls.exceptions.map((each) => `${each.text} (${count(each.count)} in all)`);
  return notice('bad', 'Why calls failed', lines);
}
