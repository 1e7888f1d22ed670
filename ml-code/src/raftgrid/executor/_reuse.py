"""Tells the user how many results come from an earlier run."""

from __future__ import annotations

import logging
import threading

_PAUSE_S = 1.0
"""The line appears when no call was reused for this time."""

_log = logging.getLogger("raftgrid.executor")


class ReuseNotice:
    """Logs one line for each burst of reused calls. A notebook may never shut its executor down."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = threading.Lock()
        self._count = 0

    def add(self) -> None:
        with self._lock:
            self._count += 1
            if self._count == 1:
                self._set_timer()

    def show(self) -> None:
        with self._lock:
            if self._count:
                _log.warning(
                    "%d %s from the store of executor %r; its delete() forgets all",
                    self._count,
                    "result comes" if self._count == 1 else "results come",
                    self._name,
                )
            self._count = 0

    def _set_timer(self) -> None:
        timer = threading.Timer(_PAUSE_S, self._on_timer, [self._count])
        timer.daemon = True
        timer.start()

    def _on_timer(self, count_before: int) -> None:
        if self._count > count_before:
            self._set_timer()
        else:
            self.show()
