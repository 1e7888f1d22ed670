"""Keeps the states of a trainer's shards from one step to the next (decision 0069).

A small state is stored before its gradient. A large one goes to the worker afterwards, which
uploads it in the background.
"""

from __future__ import annotations

import threading
from typing import NamedTuple

from .._generated import wire_limits
from ..errors import RaftgridError
from .backend import Backend, StateId, StepInfo, StoredState
from .snapshot import Snapshot


class Held(NamedTuple):
    """The state of a shard after a step."""

    state: Snapshot
    round: int = -1
    """Of that step, if this process has computed it."""
    digest: bytes = b""
    """Of its gradient."""
    is_with_worker: bool = False
    blake3: bytes = b""
    """Of a state that is with the worker, as its gradient names it."""

    def checked_state(self) -> Snapshot:
        """Raises RaftgridError if the disk has changed it. The next attempt then replays it."""
        if self.blake3 and self.state.blake3() != self.blake3:
            raise RaftgridError(f"the state after round {self.round} is damaged on this machine")
        return self.state

    def precedes(self, step: StepInfo) -> bool:
        """Returns whether this is the state that the ledger names for a step.

        A second computation can have the accepted gradient and another state. If it went on from
        there, other nodes would outvote it, although it may be right.
        """
        named = (step.previous_round, step.previous_digest)
        return (self.round, self.digest) == named and not step.has_moved


class HeldStates:
    """The newest state of each shard that this process has computed lately."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._held: dict[int, Held] = {}
        self.keeping = threading.Lock()
        """Held while the newest state is copied for `keep`."""
        self._is_stopping = False

    def find(self, step: StepInfo) -> Held | None:
        """Returns the state before a step, or None if it must be restored."""
        held = self._held.get(step.shard)
        if held is not None and held.precedes(step):
            return held
        return None if step.shard_state_artifact or step.replay else Held(Snapshot())

    def for_gradient(self, step: StepInfo, before: Held, after: Snapshot) -> StoredState:
        """Returns what the gradient of a step names. It waits for a large state only if a replay
        would get too long."""
        if not after:
            return StoredState()
        may_follow = len(after) > wire_limits.SMALL_STATE_BYTES_MAX and not self._is_stopping
        if may_follow and step.round - step.stored_round < wire_limits.REPLAYED_ROUNDS_MAX:
            return StoredState(step.shard_state_artifact, step.round + 1 - step.stored_round)
        if may_follow and before.is_with_worker:
            return StoredState(self._backend.await_state(step.shard), 1)
        return StoredState(self._backend.put_state(after, step.shard))

    def keep(self, shard: int, held: Held) -> None:
        """Replaces the state of a shard. Forgets those of shards that have moved away."""
        if held.is_with_worker:
            name = StateId(shard, held.round + 1, held.digest, blake3=held.blake3)
            self._backend.keep_state(name, held.state)
        recent = {other: it for other, it in self._held.items() if it.round + 1 >= held.round}
        self._held = {**recent, shard: held}

    def store_all(self) -> None:
        """Waits until the newest states are stored, so that the next trainer replays nothing. It
        may run on another thread during a step."""
        self._is_stopping = True
        with self.keeping:
            for shard, held in self._held.items():
                if held.is_with_worker:
                    self._backend.await_state(shard)
