"""Lets a trainer save its work when its worker drains, which sends SIGTERM."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, NoReturn

from ..errors import RaftgridError

_log = logging.getLogger("raftgrid")


class Drain:
    """At SIGTERM, it calls `save` on another thread. The signal then has its usual effect: a
    handler of the script runs at once, and otherwise the process ends after `save`."""

    def __init__(self, save: Callable[[], None]) -> None:
        self._save = save
        self._pid = os.getpid()
        self._previous: Any = None
        self._saving: threading.Thread | None = None
        self.was_signalled = False
        """Whether a SIGTERM has come since `leave_to_script`."""

    def leave_to_script(self) -> None:
        """SIGTERM no longer ends the process: it sets `was_signalled`. A handler of the script
        stays."""
        if self._previous is signal.SIG_DFL:
            self._previous = self._note_signal
        elif (
            threading.current_thread() is threading.main_thread()
            and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
        ):
            signal.signal(signal.SIGTERM, self._note_signal)

    def watch(self) -> None:
        """Installs the handler, if Python allows that on this thread. Call it only if there is
        something to save, because a handler must wait for long calls into native code."""
        if self._previous is None and threading.current_thread() is threading.main_thread():
            self._previous = signal.signal(signal.SIGTERM, self._on_signal) or signal.SIG_DFL

    def close(self) -> None:
        """Removes the handler, and waits until all is saved."""
        if (
            threading.current_thread() is threading.main_thread()
            and signal.getsignal(signal.SIGTERM) == self._on_signal
        ):
            signal.signal(signal.SIGTERM, self._previous)
            self._previous = None
        if self._saving is not None:
            self._saving.join()

    def _note_signal(self, number: int, _frame: FrameType | None) -> None:
        self.was_signalled = True
        if os.getpid() != self._pid:  # a pool ends its forks with this signal
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.raise_signal(number)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        previous = self._previous
        signal.signal(signal.SIGTERM, previous)
        if os.getpid() != self._pid:  # a fork has nothing to save
            signal.raise_signal(number)
            return
        if previous is signal.SIG_DFL:  # on Slurm, the signal comes from Slurm and from the worker
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
        self._saving = threading.Thread(
            target=self._run, args=(previous is signal.SIG_DFL,), name="raftgrid-drain"
        )
        self._saving.start()
        if callable(previous):
            previous(number, frame)

    def _run(self, ends_process: bool) -> None:
        try:
            self._save()
        except RaftgridError as error:
            _log.warning(
                "the next trainer repeats some steps, because this one failed to save them: %s",
                error,
            )
        finally:
            if ends_process:
                os._exit(128 + signal.SIGTERM)


def exit_quietly() -> NoReturn:
    """Ends the process without an error. An exception would run the script's handlers, which may
    save or upload a model."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(0)
