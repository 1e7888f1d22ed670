"""Measures the time of a loop's steps, for the goodput of its job."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator


class Stopwatch:
    def __init__(self) -> None:
        self._started_s = time.monotonic()
        self._repeated_s = 0.0

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Leaves out a time in which raftgrid works or waits."""
        elapsed_s = self.take_step_s()
        try:
            yield
        finally:
            self._started_s = time.monotonic() - elapsed_s

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._started_s

    def take_step_s(self) -> float:
        """Returns the time since the last call."""
        started_s = self._started_s
        self._started_s = time.monotonic()
        return self._started_s - started_s

    def count_as_repeated(self) -> None:
        """Call it in the place of `take_step_s` after a restore or a replay."""
        self._repeated_s += self.take_step_s()

    def take_repeated_s(self) -> float:
        repeated_s = self._repeated_s
        self._repeated_s = 0.0
        return repeated_s
