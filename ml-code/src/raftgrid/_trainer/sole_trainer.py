"""What the backends without a worker have in common."""

from __future__ import annotations

from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import File
from .backend import StateId, StepInfo
from .snapshot import Snapshot

_NOT_STORED = "not stored"


class SoleTrainer:
    """No other trainer takes over from this process, so it stores no state and loses no step."""

    def model_digest(self, version: int) -> bytes:
        return b""

    def distrust_state(self) -> None:
        return None

    def put_state(self, file: File, shard: int) -> str:
        return _NOT_STORED

    def keep_state(self, name: StateId, state: Snapshot) -> None:
        return None

    def await_state(self, shard: int) -> str:
        return _NOT_STORED

    def get_held_state(self, name: StateId) -> Snapshot | None:
        return None

    def keep_final_state(self, name: StateId, state: Snapshot | None) -> None:
        return None

    def await_final_state(self, shard: int) -> None:
        return None

    def detach(self, raw: RawGradient) -> RawGradient:
        return raw._replace(file=Snapshot.copy_of(raw.file))

    def digest_of(self, step: StepInfo, raw: RawGradient) -> bytes:
        return raw.encode().blake3()

    def send_digest(self, round: int, shard: int, digest: bytes, sketch: bytes) -> None:
        return None

    def is_assigned(self, step: StepInfo) -> bool:
        return True

    def await_pace(self, round: int) -> bytes:
        return b""
