"""Shows how far a long transfer is: as a bar on a terminal, and otherwise as lines for a log."""

from __future__ import annotations

import sys
import time

from .limits import PROGRESS_AFTER_S, PROGRESS_LINE_EVERY_S

_BAR_WIDTH = 30
_REDRAW_EVERY_S = 0.2


class Progress:
    """One transfer. It shows nothing if the transfer is short."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._due_s = time.monotonic() + PROGRESS_AFTER_S
        self._was_shown = False

    def set(self, done_bytes: int, total_bytes: int) -> None:
        is_last = done_bytes >= total_bytes
        if not (self._was_shown if is_last else time.monotonic() >= self._due_s):
            return
        share = done_bytes / max(total_bytes, 1)
        on_terminal = sys.stderr.isatty()
        numbers = f"{done_bytes / 1e6:,.0f} of {total_bytes / 1e6:,.0f} MB ({share:.0%})"
        if on_terminal:
            bar = ("#" * int(share * _BAR_WIDTH)).ljust(_BAR_WIDTH)
            print(
                f"\r{self._what} [{bar}] {numbers}",
                end="\n" if is_last else "",
                file=sys.stderr,
                flush=True,
            )
        else:
            print(f"{self._what}: {numbers}", file=sys.stderr, flush=True)
        self._was_shown = not is_last
        self._due_s = time.monotonic() + (_REDRAW_EVERY_S if on_terminal else PROGRESS_LINE_EVERY_S)
