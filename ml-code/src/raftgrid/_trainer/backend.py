"""The interface of a job to workerd, or to a coordinator in this process."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import Any, Dict, NamedTuple, Optional, Protocol, Tuple

from .._aggregation.round_rule import RoundRule
from .._tensors.tensor_file import Buffer, File
from .data_rows import RowSpan


class Outcome(enum.Enum):
    """What became of a gradient. None of these is an error."""

    ACCEPTED = "ACCEPTED"
    """It is durable and counts."""
    DUPLICATE = "DUPLICATE"
    """The same bytes were already accepted for this shard, from this worker or another one."""
    STALE = "STALE"
    """The round is closed, or a private job has this shard already. Continue with the next step."""
    REJECTED = "REJECTED"
    """It isn't finite, is too large, or has other shapes or dtypes than the model."""
    MISMATCH = "MISMATCH"
    """Other bytes were accepted for this shard, and they count. The script isn't reproducible."""


@dataclass(frozen=True)
class PushResult:
    """The answer to a push."""

    outcome: Outcome
    reason: str = ""
    """Why the outcome isn't ACCEPTED."""
    position: int = 0
    """Position in the log at which the gradient was committed. 0 without a cluster."""

    @property
    def ok(self) -> bool:
        """True if these bytes count: ACCEPTED or DUPLICATE."""
        return self.outcome in (Outcome.ACCEPTED, Outcome.DUPLICATE)


@dataclass(frozen=True)
class JobInfo:
    """What a process learns about its job and task at the start."""

    job_id: str
    task_id: str
    attempt: int
    num_shards: int
    rounds: int
    seed: int
    node_id: str = ""
    config: Dict[str, Any] = field(default_factory=dict)
    is_init_task: bool = False
    """The other trainers wait for this one's first model, as long as it has a lease."""


class StepInfo(NamedTuple):
    """One shard of one round, which this process computes."""

    round: int
    shard: int
    num_shards: int
    seed: int
    model_version: int
    model_digest: bytes = b""
    shard_state_artifact: str = ""
    rows: RowSpan = RowSpan()
    """The cursor of the shard."""
    previous_digest: bytes = b""
    """SHA-256 of the gradient that named `shard_state_artifact`. Empty if it isn't known."""

    def __str__(self) -> str:
        return f"Step(round={self.round}, shard={self.shard}/{self.num_shards})"


class Backend(Protocol):
    """Sends models to a job, and receives its gradients. Calls retry by themselves, and return when
    their effect is certain."""

    info: JobInfo

    def init_model(self, frame: File, rule: RoundRule) -> PushResult:
        """Offers model 0, and the rule that makes the next model from the gradients of a round."""

    def store_frozen(self, name: str, file: File) -> None:
        """Stores the file of the frozen tensors, unless an artifact has this name."""

    def next_step(self) -> Optional[StepInfo]:
        """Waits for the next step. Returns None if the job needs no more steps of this process."""

    def get_model(self, version: Optional[int], digest: bytes) -> Tuple[int, Buffer]:
        """Returns the version and file of a model; the newest one if `version` is None. `digest` is
        the expected SHA-256, or empty."""

    def get_state(self, step: StepInfo) -> bytes:
        """Returns the bytes of the step's `shard_state_artifact`."""

    def put_state(self, file: File) -> str:
        """Stores the state of a shard, and returns its id. Any thread can call it."""

    def is_same_state(self, one: str, other: str) -> bool:
        """Returns whether two stored states exist and have the same bytes."""

    def push(
        self,
        step: StepInfo,
        frame: File,
        weight: float,
        metrics_json: str,
        shard_state_artifact: str,
        rows: Optional[RowSpan],
    ) -> PushResult:
        """Sends a gradient, with the id of its shard's state or "", and the rows that it used. Doesn't
        use `frame` after it returns."""

    def final_version(self) -> Optional[int]:
        """Returns the version of the last model, or None for the newest."""

    def should_stop(self) -> bool:
        """Returns whether the task is cancelled or its worker drains."""

    def set_result(self, result_json: str) -> None:
        """Sets the task's result. It is stored if the process exits with status 0."""

    def close(self) -> None:
        """Closes the connection."""
