// Saves an artifact as a file. A plain link can't, because the call needs a body and a token.

import { stream } from './api.js';
import { h } from './dom.js';
import { bytes, decodeBase64, number } from './format.js';

/** The browser holds the whole file before it saves it. */
const BYTES_MAX = 512 * 2 ** 20;
/** The browser needs the URL of the file only until it begins to save. */
const URL_LIFE_MS = 60_000;

async function read(artifact, onProgress) {
  const parts = [];
  let received = 0;
  let total = 0;
  for await (const chunk of stream(
    'ArtifactService/Get',
    { artifact },
    new AbortController().signal,
  )) {
    total ||= number(chunk.totalBytes);
    if (total > BYTES_MAX) {
      throw new Error(
        `${bytes(total)} is too large for a browser; try: gridctl artifact get ${artifact} FILE`,
      );
    }
    parts.push(decodeBase64(chunk.data));
    received += parts.at(-1).length;
    onProgress(received, total);
  }
  if (received !== total) throw new Error(`only ${received} of ${total} bytes arrived; try again`);
  return new Blob(parts);
}

/**
 * `artifact` is an id or a name. A page may redraw the button, so the progress has its own line.
 */
export function download(text, artifact, fileName) {
  const name = fileName.replaceAll('/', '-');
  async function onclick() {
    const line = h('p', {}, `Downloading ${name}…`);
    document.getElementById('downloads').append(line);
    try {
      const href = URL.createObjectURL(
        await read(artifact, (received, total) => {
          line.textContent = `Downloading ${name}: ${bytes(received)} of ${bytes(total)}`;
        }),
      );
      h('a', { href, download: name }).click();
      setTimeout(() => URL.revokeObjectURL(href), URL_LIFE_MS);
    } catch (error) {
      alert(`The download of ${name} failed: ${error.message}`);
    }
    line.remove();
  }
  return h('button', { type: 'button', title: name, onclick }, text);
}

export const modelDownload = (text, job) =>
  download(text, job.modelArtifact, `${job.jobId}-v${number(job.modelVersion)}.safetensors`);
