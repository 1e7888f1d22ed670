"""Tells runners whether their script is alive. A killed one can't dismiss them.

The script rewrites one key, and each runner counts on its own clock how long that stays the same.
"""

from __future__ import annotations

import contextlib
import threading
import time

from .._common.limits import CALLER_SILENT_S, HEARTBEAT_S, RUNNER_CHECK_S, RUNNER_IDLE_S
from ..errors import RaftgridError
from ..kv import Keys

_KEY = "heartbeat"
_KEEPS_CALLS = b"keep"
"""The executor has a name, so its calls outlive the script."""
_DROPS_CALLS = b"drop"
_GONE = b" gone"
"""A runner appends it, so that those which start later needn't wait."""


class Heartbeat:
    """The script's side. It beats as long as runners may be waiting for calls."""

    def __init__(self, keys: Keys, keeps_calls: bool) -> None:
        self._keys = keys
        self._value = _KEEPS_CALLS if keeps_calls else _DROPS_CALLS
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None
        self._needed_until = 0.0

    def keep_beating(self) -> None:
        """Call it before runners are started."""
        self._needed_until = time.monotonic() + RUNNER_IDLE_S
        if not self._stopped.is_set() and not (self._thread and self._thread.is_alive()):
            self._keys.put(_KEY, self._value)
            self._thread = threading.Thread(target=self._run, name="raftgrid-beat", daemon=True)
            self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread is not None:
            self._thread.join(HEARTBEAT_S)

    def _run(self) -> None:
        while not self._stopped.wait(HEARTBEAT_S) and time.monotonic() < self._needed_until:
            with contextlib.suppress(RaftgridError):  # the pool's thread reports an outage
                # Another process may have deleted the executor.
                if last := self._keys.get(_KEY):
                    self._keys.compare_and_set(_KEY, self._value, last.revision)


class Caller:
    """A runner's side."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self._revision = 0
        self._silent_s = 0.0
        self._looked_at = -RUNNER_CHECK_S
        self._value = b""

    def is_gone(self) -> bool:
        self._look()
        return self._value.endswith(_GONE)

    def has_left_no_calls(self) -> bool:
        """Whether it is gone, and no other script can get the results."""
        return self.is_gone() and self._value.startswith(_DROPS_CALLS)

    def _look(self) -> None:
        passed_s = time.monotonic() - self._looked_at
        if passed_s < RUNNER_CHECK_S:
            return
        found = self._keys.get(_KEY)
        self._looked_at = time.monotonic()
        if found is None:
            return
        # While the cluster is down, the script can't write either.
        is_silent = found.revision == self._revision
        self._silent_s = self._silent_s + min(passed_s, HEARTBEAT_S) if is_silent else 0.0
        if self._silent_s >= CALLER_SILENT_S and not found.data.endswith(_GONE):
            found = self._keys.compare_and_set(_KEY, found.data + _GONE, found.revision)[1] or found
        self._revision = found.revision
        self._value = found.data
