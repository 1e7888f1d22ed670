"""What a shard keeps between its steps, and how it gets from one process to another.

A gradient names an artifact. Usually that is the state after its step. With `defer_state`, it is
the state before the step, and describes the step. That one can be uploaded while the step computes.
A process that needs the state after the step replays the step.
"""

from __future__ import annotations

import json
import threading
from concurrent.futures import Future
from typing import Dict, NamedTuple, Optional, Tuple

from .._common.limits import HELD_STATES_BYTES_MAX
from .._tensors import tensor_file
from .._tensors.tensor_file import File, Params
from .backend import Backend, StepInfo
from .data_rows import RowSpan

_MAGIC = b"rgstate1"
"""Starts a file that has more than the script's state. The length of a JSON header follows, then
the header, the residual and the script's state."""


class ShardState(NamedTuple):
    """The state of a shard. Its bytes and arrays never change."""

    script: bytes = b""
    """`step.state` as a file of `nested_values`. Empty for None."""
    residual: Optional[Params] = None
    """The rounding errors that error feedback adds to the next gradient."""

    def size_bytes(self) -> int:
        """Returns how much memory it takes."""
        return len(self.script) + sum(array.nbytes for array in (self.residual or {}).values())


def to_file(state: ShardState, before: Optional[StepInfo] = None) -> File:
    """Returns the file of a state. With `before`, it is marked as the state before that step."""
    if before is None and not state.residual:
        return File([state.script])
    residual = tensor_file.to_file(state.residual or {})
    step = None
    if before is not None:
        rows = (before.rows.total if before.rows.first else 0, before.rows.first)
        step = [before.round, before.seed, before.model_version, before.model_digest.hex(), rows]
    header = json.dumps({"residual_bytes": len(residual), "before": step}).encode()
    header += b" " * (-len(header) % 8)
    return File([_MAGIC + len(header).to_bytes(8, "little") + header, *residual.pieces, state.script])


def from_bytes(data: bytes, step: StepInfo) -> Tuple[ShardState, Optional[StepInfo]]:
    """Reads the state that `step` names. Also returns the step to replay, if it is deferred."""
    if not data.startswith(_MAGIC):
        return ShardState(data), None
    start = 16 + int.from_bytes(data[8:16], "little")
    header = json.loads(data[16:start])
    end = start + header["residual_bytes"]
    state = ShardState(data[end:], tensor_file.from_bytes(data[start:end]))
    if header["before"] is None:
        return state, None
    round, seed, version, digest, rows = header["before"]
    return state, step._replace(
        round=round,
        seed=seed,
        model_version=version,
        model_digest=bytes.fromhex(digest),
        rows=RowSpan(*rows),
    )


class Held(NamedTuple):
    """The state after a step, and the artifact that the step's gradient named."""

    state: ShardState
    artifact: str = ""
    is_deferred: bool = False


class HeldStates:
    """The newest state of each shard that this process has computed."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._held: Dict[int, Held] = {}  # the oldest first

    def find(self, step: StepInfo) -> Optional[Held]:
        """Returns the state before a step, or None if it must be downloaded."""
        if not step.shard_state_artifact:
            return Held(ShardState())
        held = self._held.get(step.shard)
        if held is None or held.artifact == step.shard_state_artifact:
            return held
        # If two trainers computed the last step, the ledger may name the other one's copy.
        if self._backend.is_same_state(held.artifact, step.shard_state_artifact):
            return held
        del self._held[step.shard]
        return None

    def keep(self, shard: int, held: Held) -> None:
        """Replaces the state of a shard. Forgets the oldest states if they take too much memory."""
        self._held.pop(shard, None)
        if not held.artifact:
            return
        self._held[shard] = held
        size_bytes = sum(each.state.size_bytes() for each in self._held.values())
        while size_bytes > HELD_STATES_BYTES_MAX and len(self._held) > 1:
            size_bytes -= self._held.pop(next(iter(self._held))).state.size_bytes()


def start_upload(backend: Backend, file: File) -> "Future[str]":
    """Uploads a state in a thread, which doesn't delay the end of the process. The result is the id
    of the artifact."""
    artifact: "Future[str]" = Future()

    def upload() -> None:
        try:
            artifact.set_result(backend.put_state(file))
        except Exception as error:  # the push raises it
            artifact.set_exception(error)

    threading.Thread(target=upload, name="raftgrid-state", daemon=True).start()
    return artifact
