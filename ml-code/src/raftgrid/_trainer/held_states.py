"""Keeps the states of a trainer's shards, and decides when the cluster stores them (decision 0069).

A small state is stored before each gradient. A large one is uploaded in the background, once in
several rounds. A gradient names the newest stored state, and the rounds since. A trainer that takes
over the shard replays these.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Dict, Iterator, List, NamedTuple, Optional, Tuple

from .._common import limits
from .._generated.wire_limits import REPLAYED_ROUNDS_MAX
from .._tensors.tensor_file import File
from .backend import Backend, StepInfo, StoredState
from .snapshot import Snapshot


class _Upload(NamedTuple):
    after_round: int
    artifact: "Future[str]"


@dataclass
class Held:
    """The state of a shard after a step."""

    state: Snapshot
    round: Optional[int] = None
    """Of that step. None: the shard has had none."""
    digest: bytes = b""
    """SHA-256 of its gradient."""
    is_stored: bool = True
    was_restored: bool = False
    """True if another trainer has computed that step."""
    gradient_bytes: int = 0
    unstored_s: float = 0.0
    """How long the steps took since the last upload began."""
    upload: Optional[_Upload] = None
    """Of this state or an earlier one. No gradient has named it yet."""
    artifact: str = ""
    """The stored state that the step's gradient has named."""

    def precedes(self, step: StepInfo) -> bool:
        """Returns whether this is the state that the ledger names for a step.

        A second computation can have the accepted gradient and another state. If it went on from
        there, other nodes would outvote it, although it may be right.
        """
        named = (step.previous_round, step.previous_digest, step.shard_state_artifact)
        return (self.round, self.digest, self.artifact) == named


class _Paced(File):
    """Slows the upload of a file while a sync needs the link."""

    def __init__(self, file: File, link_is_free: threading.Event) -> None:
        super().__init__([])
        self._file = file
        self._total_bytes = len(file)
        self._link_is_free = link_is_free
        self.paused_s = 0.0

    def views(self) -> Iterator[memoryview]:
        return self._file.views()

    def chunks(self, size: int) -> Iterator[bytes]:
        for chunk in super().chunks(size):
            started_s = time.monotonic()
            self._link_is_free.wait(limits.STATE_CHUNK_PAUSE_S)
            self.paused_s += time.monotonic() - started_s
            yield chunk


def _is_urgent(step: StepInfo, before: Held) -> bool:
    """The replicas keep an update for each round of a replay. Returns whether these are as large as
    the states of all shards."""
    return len(step.replay) * before.gradient_bytes >= step.num_shards * len(before.state)


class HeldStates:
    """The newest state of each shard that this process has computed lately.

    stores: False without a cluster, where no other trainer can take over.
    """

    def __init__(self, backend: Backend, stores: bool) -> None:
        self._backend = backend
        self._stores = stores
        self._held: Dict[int, Held] = {}  # the oldest first
        self._link_is_free = threading.Event()
        self.keeping = threading.Lock()
        """Held while the newest state is copied for `keep`."""
        self._is_stopping = False
        self._bytes_per_s = limits.STATE_BYTES_PER_S_GUESS

    def find(self, step: StepInfo) -> Optional[Held]:
        """Returns the state before a step, or None if it must be restored."""
        held = self._held.get(step.shard)
        if held is not None and held.precedes(step):
            return held
        self._held.pop(step.shard, None)
        return None if step.shard_state_artifact or step.replay else Held(Snapshot())

    def has_upload(self, step: StepInfo, before: Held) -> bool:
        """Returns whether an upload runs during this step, or begins with it."""
        return self._is_due(step, before) or any(held.upload for held in self._held.values())

    def begin_step(self, step: StepInfo, before: Held) -> None:
        """Lets uploads use the link until `end_step`. An urgent one also uses it during the
        sync."""
        self._link_is_free.set()
        if self._is_due(step, before) and before.round is not None:
            before.upload = _Upload(before.round, self._start_upload(before.state, step.shard))
            before.unstored_s = 0.0

    def _is_due(self, step: StepInfo, before: Held) -> bool:
        if before.upload is not None or before.was_restored or not step.replay:
            return False
        return (
            before.unstored_s * limits.STATE_UPLOAD_SHARE >= len(before.state) / self._bytes_per_s
            or _is_urgent(step, before)
            or step.round - step.replay[0].round >= REPLAYED_ROUNDS_MAX // 2
            or step.round % (REPLAYED_ROUNDS_MAX // 2)
            == 0  # a job can keep a round only with all its states
        )

    def end_step(self, step: StepInfo, before: Held, after: Snapshot) -> StoredState:
        """Returns what the gradient of a step names. It waits for an upload only if it must."""
        try:
            return self._stored_state(step, before, after)
        finally:
            if not self._is_stopping and not _is_urgent(step, before):
                self._link_is_free.clear()

    def _stored_state(self, step: StepInfo, before: Held, after: Snapshot) -> StoredState:
        size_bytes = len(after)
        if not size_bytes or not self._stores:
            return StoredState()
        artifact = step.shard_state_artifact
        first = step.replay[0].round if step.replay else step.round
        upload = before.upload
        if upload is not None and (
            upload.artifact.done() or step.round - first >= REPLAYED_ROUNDS_MAX
        ):
            before.upload = None
            # The ledger may name a newer state by now. The models before it aren't kept.
            if upload.after_round >= first:
                artifact = upload.artifact.result()
                first = upload.after_round + 1
        others_bytes = sum(
            len(held.state) for shard, held in self._held.items() if shard != step.shard
        )
        # A shard that has just moved may move again: in a job with a quorum, it does in each round.
        is_too_much = others_bytes and others_bytes + size_bytes > limits.HELD_STATES_BYTES_MAX
        may_be_lost = before.was_restored or self._is_stopping or is_too_much
        if (
            size_bytes <= limits.SMALL_STATE_BYTES_MAX
            or may_be_lost
            or step.round - first >= REPLAYED_ROUNDS_MAX
        ):
            before.upload = None
            return StoredState(self._backend.put_state(after, step.shard))
        return StoredState(artifact, step.round + 1 - first)

    def keep(self, shard: int, held: Held) -> None:
        """Replaces the state of a shard. Forgets those of shards that have moved away, and stored
        ones if there are too many."""
        kept = {other: it for other, it in self._held.items() if other != shard}
        size_bytes = len(held.state) + sum(len(it.state) for it in kept.values())
        for other, it in list(kept.items()) if self._stores else ():
            is_too_much = size_bytes > limits.HELD_STATES_BYTES_MAX and it.is_stored
            if is_too_much or (it.round or 0) + 1 < (held.round or 0):
                size_bytes -= len(kept.pop(other).state)
        self._held = {**kept, shard: held}

    def store_all(self) -> None:
        """Stores the newest states, so that the next trainer replays nothing. It may run on another
        thread during a step."""
        self._is_stopping = True
        self._link_is_free.set()
        while unstored := self._unstored():
            shard, held = unstored[0]
            upload = held.upload
            if upload is not None and upload.after_round == held.round:
                artifact = upload.artifact.result()
            else:
                artifact = self._backend.put_state(held.state, shard)
            self._backend.send_digest(held.round or 0, shard, held.digest, artifact)
            held.is_stored = True
            held.artifact = artifact

    def _unstored(self) -> List[Tuple[int, Held]]:
        with self.keeping:
            return [(shard, held) for shard, held in self._held.items() if not held.is_stored]

    def _start_upload(self, state: Snapshot, shard: int) -> "Future[str]":
        """Its thread doesn't delay the end of the process."""
        artifact: "Future[str]" = Future()

        def upload() -> None:
            file = _Paced(state, self._link_is_free)
            started_s = time.monotonic()
            try:
                stored = self._backend.put_state(file, shard)
            except Exception as error:  # a push raises it
                artifact.set_exception(error)
                return
            self._bytes_per_s = len(file) / max(time.monotonic() - started_s - file.paused_s, 1e-3)
            artifact.set_result(stored)

        threading.Thread(target=upload, name="raftgrid-state", daemon=True).start()
        return artifact
