"""Collects what the process of the functions prints, for the caller and for the task's log."""

from __future__ import annotations

import codecs
import contextlib
import os
import select
import threading

from .._common.limits import OUTPUT_CHARACTERS_MAX
from .._common.redaction import Redaction
from ._messages import LOG, STDERR, STDOUT, Printed, newest_output

_READ_BYTES = 1 << 20
"""More than a pipe holds."""
_OWN_DESCRIPTORS = {STDOUT: 1, STDERR: 2, LOG: 2}


class _Pipe:
    def __init__(self) -> None:
        self.reader, self.writer = os.pipe()
        os.set_blocking(self.reader, False)
        self.decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self.held = ""
        """The end of the text, while it may be the start of a secret."""


class Output:
    """A pipe for each stream. A thread empties them, so that no function waits for the cluster."""

    def __init__(self, redaction: Redaction) -> None:
        self._redaction = redaction
        self._pipes = {stream: _Pipe() for stream in _OWN_DESCRIPTORS}
        self._lock = threading.Lock()
        self._printed: list[Printed] = []
        self._characters = 0
        threading.Thread(target=self._pump, name="raftgrid-output", daemon=True).start()

    @property
    def writers(self) -> dict[int, int]:
        """The descriptor of each stream, for the process."""
        return {stream: pipe.writer for stream, pipe in self._pipes.items()}

    def take(self) -> list[Printed]:
        """Removes the text. It has all that was written before this call."""
        self._drain()
        with self._lock:
            printed = self._printed
            self._printed = []
            self._characters = 0
        return printed

    def _pump(self) -> None:
        poller = select.poll()
        for pipe in self._pipes.values():
            poller.register(pipe.reader, select.POLLIN)
        while poller.poll():
            self._drain()

    def _drain(self) -> None:
        with self._lock:
            for stream, pipe in self._pipes.items():
                with contextlib.suppress(BlockingIOError):
                    self._add(stream, pipe, os.read(pipe.reader, _READ_BYTES))

    def _add(self, stream: int, pipe: _Pipe, data: bytes) -> None:
        with (
            contextlib.suppress(OSError),
            open(_OWN_DESCRIPTORS[stream], "wb", closefd=False) as log,
        ):
            log.write(data)
        text, pipe.held = self._redaction.stream_text(pipe.held + pipe.decoder.decode(data))
        self._printed.append(Printed(stream, text))
        self._characters += len(text)
        if self._characters > 2 * OUTPUT_CHARACTERS_MAX:
            self._printed = newest_output(self._printed)
            self._characters = OUTPUT_CHARACTERS_MAX
