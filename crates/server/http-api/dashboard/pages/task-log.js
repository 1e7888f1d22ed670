// The log of a task's newest attempt.

import { stream } from '../api.js';
import { h, update } from '../dom.js';
import { decodeBase64, number } from '../format.js';
import { DONE } from '../live.js';
import { hasTaskEnded } from '../states.js';
import { card, empty, muted, slot } from '../widgets.js';

/** The page drops the beginning of a longer log. */
const CHARACTERS_MAX = 200_000;
/** The log follows new lines if it is scrolled this close to its end. */
const FOLLOW_PIXELS = 24;
const TERMINAL_CODES = /\x1b\[[0-9;?]*[A-Za-z]/g;

export function taskLog(live, getTask, title = 'Log') {
  const text = document.createTextNode('');
  const view = h('pre', { class: 'log', tabindex: 0, role: 'group', 'aria-label': 'Output' }, text);
  const [note, body] = [muted(), slot()];
  let attempt, offset, decoder, isShortened;

  function append(chunk) {
    if (!view.isConnected) body.replaceChildren(view);
    const data = decodeBase64(chunk.data);
    const isAtEnd = view.scrollHeight - view.scrollTop - view.clientHeight < FOLLOW_PIXELS;
    const added = decoder.decode(data, { stream: true });
    if (chunk.truncated && offset > 0) text.appendData('\n…\n');
    text.appendData(added.replace(TERMINAL_CODES, '').replace(/\r\n?/g, '\n'));
    isShortened ||= number(chunk.offset) > offset || text.length > CHARACTERS_MAX;
    text.deleteData(0, Math.max(0, text.length - CHARACTERS_MAX));
    offset = number(chunk.offset) + data.length;
    if (isAtEnd) view.scrollTop = view.scrollHeight;
    update(note, `Attempt ${attempt}`, isShortened && ', shortened');
  }

  live.follow(async (signal) => {
    const task = await getTask(signal);
    if (task.attempt !== attempt) {
      [attempt, offset, decoder, isShortened] = [task.attempt, 0, new TextDecoder(), false];
      text.data = '';
      update(note);
    }
    if (!offset) update(body, empty(attempt ? 'No output yet' : 'The task has not started'));
    const request = { taskId: task.taskId, attempt, offset: String(offset), follow: true };
    if (!offset) request.tail = { lines: String(CHARACTERS_MAX), bytesMax: String(CHARACTERS_MAX) };
    try {
      if (attempt)
        for await (const chunk of stream('TaskService/StreamLogs', request, signal)) append(chunk);
    } catch (error) {
      // The task has just been deleted.
      if (error.code !== 'NOT_FOUND') throw error;
    }
    if (!hasTaskEnded(task)) return undefined;
    if (!offset) update(body, empty('No output'));
    return DONE;
  });
  return card(title, body, note);
}
