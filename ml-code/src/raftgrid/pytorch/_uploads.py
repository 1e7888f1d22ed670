"""Decides which states of a pinned shard the cluster stores, and uploads them."""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from typing import NamedTuple, Optional

from .._common import limits
from .._generated.wire_limits import REPLAYED_ROUNDS_MAX
from .._trainer.backend import Backend, StoredState
from .._trainer.snapshot import Snapshot

_COMMON_ROUNDS = REPLAYED_ROUNDS_MAX // 2
"""All shards store the multiples of this. A job can branch only from a round with all states."""


class Stored(NamedTuple):
    round: int
    """The first one that a process computes from this state."""
    artifact: str


class Uploads:
    """A gradient waits for a small state, and for the first one. Others are uploaded in the
    background, for a limited share of the time."""

    def __init__(self, backend: Backend, shard: int, stored: Stored, is_own: bool) -> None:
        self._backend = backend
        self._shard = shard
        self._stored = stored
        self._running: Optional[Future[Stored]] = None
        self._has_own_state = is_own and bool(stored.artifact)
        """False at the start of a job, and after a change of its script."""
        self._is_awaited = False
        self._next_upload_s = 0.0

    def offer(self, round: int, state: Snapshot) -> None:
        """Starts the upload of a state if one is due."""
        if self._running is not None:
            return
        self._is_awaited = len(state) <= limits.SMALL_STATE_BYTES_MAX or not self._has_own_state
        self._has_own_state = True
        is_common = round // _COMMON_ROUNDS > self._stored.round // _COMMON_ROUNDS
        if self._is_awaited or is_common or time.monotonic() >= self._next_upload_s:
            self._running = Future()
            threading.Thread(
                target=self._upload,
                args=(round, state, self._running),
                name="raftgrid-state",
                daemon=True,
            ).start()

    def for_gradient(self, round: int) -> Optional[StoredState]:
        """Returns what the gradient of a round names, or None if the stored state is too old."""
        running = self._running
        if running and (self._is_awaited or running.done() or self._is_too_old(round)):
            self._running = None
            self._stored = running.result()
        if self._is_too_old(round):
            return None
        return StoredState(self._stored.artifact, round + 1 - self._stored.round)

    def store_now(self, round: int, state: Snapshot) -> StoredState:
        """Returns what the gradient of the same round names."""
        self._stored = Stored(round, self._backend.put_state(state, self._shard))
        return StoredState(self._stored.artifact, 1)

    def _is_too_old(self, round: int) -> bool:
        return round - self._stored.round >= REPLAYED_ROUNDS_MAX

    def _upload(self, round: int, state: Snapshot, result: Future[Stored]) -> None:
        started_s = time.monotonic()
        try:
            artifact = self._backend.put_state(state, self._shard)
        except Exception as error:  # the next sync raises it
            result.set_exception(error)
            return
        self._next_upload_s = started_s + (time.monotonic() - started_s) / limits.STATE_UPLOAD_SHARE
        result.set_result(Stored(round, artifact))
