"""Hands the states of a pinned shard to its worker, and says which one a gradient names."""

from __future__ import annotations

from .._generated import wire_limits
from .._trainer.backend import Backend, StateId, StepInfo, StoredState
from .._trainer.snapshot import Snapshot
from ._messages import Kind, decode_all


def follows_evaluation(step: StepInfo) -> bool:
    """Returns whether the job is elastic, and its script may have run more than batches since the
    last sync."""
    return step.is_elastic and {it.kind for it in decode_all(step.sync_messages)} != {Kind.STEPS}


class Uploads:
    """A gradient waits for a small state, and for the first one of a script. In an elastic job, it
    also waits for the first one after an evaluation, so that no shard returns from before it, and
    for the one with which its shard has returned, so that the step can be replayed."""

    def __init__(self, backend: Backend, first: StepInfo) -> None:
        self._backend = backend
        self._shard = first.shard
        self._is_outdated = first.donor is not None
        """The ledger may have only a state from before the shard's return."""
        has_stored_state = first.has_same_program and bool(first.shard_state_artifact)
        self._has_own_state = has_stored_state and not self._is_outdated
        self._kept_round = -1
        """The first one that a process computes from the worker's newest state."""
        self._is_awaited = False
        self._has_final = False
        """Whether the worker has the state behind a loop, and no update has followed."""

    def offer(self, step: StepInfo, state: Snapshot) -> None:
        """Takes the state before a step, unless it has that one."""
        if step.round == self._kept_round:
            return
        # The state of a changed script doesn't follow from the last gradient.
        digest = step.previous_digest if step.has_same_program and not step.donor else b""
        self._backend.keep_state(StateId(self._shard, step.round, digest), state)
        self._has_final = False
        self._kept_round = step.round
        self._is_awaited = (
            len(state) <= wire_limits.SMALL_STATE_BYTES_MAX or not self._has_own_state
        )
        self._is_awaited |= follows_evaluation(step)
        self._has_own_state = True

    def offer_final(self, step: StepInfo, state: Snapshot) -> None:
        """Takes the state behind a loop that has ended before this step."""
        self._backend.keep_final_state(self._name_of_final(step), state)
        self._has_final = True
        if len(state) <= wire_limits.SMALL_STATE_BYTES_MAX:
            self.await_final()

    def move_final(self, step: StepInfo) -> None:
        """Call it after a round that has changed nothing."""
        if self._has_final:
            self._backend.keep_final_state(self._name_of_final(step), None)

    def drop_final(self) -> None:
        """Call it when the model changes."""
        self._has_final = False

    def await_final(self) -> None:
        if self._has_final:
            self._backend.await_final_state(self._shard)

    def _name_of_final(self, step: StepInfo) -> StateId:
        return StateId(self._shard, step.round, step.previous_digest)

    def for_gradient(self, step: StepInfo, needs_main: bool) -> StoredState | None:
        """Returns what the gradient of a step names, or None if all states are too old."""
        oldest_round = max(step.round + 1 - wire_limits.REPLAYED_ROUNDS_MAX, 0)
        # After a crash in the evaluation, the shard must repeat it, and not take a later state.
        self._is_awaited |= needs_main and self._is_outdated
        if step.stored_round >= oldest_round and not self._is_awaited:
            return StoredState(step.shard_state_artifact, step.round + 1 - step.stored_round)
        self._is_awaited = False
        self._is_outdated = False
        if self._kept_round < oldest_round:
            return None
        artifact = self._backend.await_state(self._shard)
        return StoredState(artifact, step.round + 1 - self._kept_round)

    def finish(self, round: int) -> None:
        """Waits until the newest state is stored, unless it is older than this round."""
        if self._kept_round >= round:
            self._backend.await_state(self._shard)
        self.await_final()
