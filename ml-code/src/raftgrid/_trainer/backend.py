"""The interface of a job to workerd, or to a coordinator in this process."""

from __future__ import annotations

import enum
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from .._aggregation.round_rule import RoundRule
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Buffer, File
from ..errors import RaftgridError
from .data_rows import RowSpan
from .snapshot import Snapshot


class Outcome(enum.Enum):
    """What became of a gradient. None of these is an error."""

    ACCEPTED = "ACCEPTED"
    """It is durable and counts."""
    OFFERED = "OFFERED"
    """The worker holds it, because the workers are the job's aggregators. It becomes durable with
    its round. If this task ends before, another one computes the step again."""
    DUPLICATE = "DUPLICATE"
    """The same bytes were already accepted for this shard, from this worker or another one."""
    STALE = "STALE"
    """The round is closed, or a private job has this shard already. Continue with the next step."""
    REJECTED = "REJECTED"
    """It is too large, or has other shapes or dtypes than the model."""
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
    digest: bytes = field(default=b"", repr=False, compare=False)
    """BLAKE3 of the gradient. Empty without a cluster."""
    is_repetition: bool = field(default=False, repr=False, compare=False)
    """The job has these bytes from another trainer."""

    @property
    def ok(self) -> bool:
        """True if these bytes count: ACCEPTED, OFFERED or DUPLICATE."""
        return self.outcome in (Outcome.ACCEPTED, Outcome.OFFERED, Outcome.DUPLICATE)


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
    config: dict[str, Any] = field(default_factory=dict)
    is_init_task: bool = False
    """The other trainers wait for this one's first model, as long as it has a lease."""
    outputs: tuple[str, ...] = ()
    """Files and folders that the worker stores when the task ends."""


class StateIsGone(RaftgridError):
    """A newer state has replaced the one that a step names."""


class StateId(NamedTuple):
    """Names the state of a shard after a step."""

    shard: int
    next_round: int
    digest: bytes
    """Of the step's gradient. Empty: the ledger gets the state only if a gradient names it."""
    epoch: int = 0
    """Lease epoch of the attempt that has made it. 0 is for this one."""
    blake3: bytes = b""
    """Of its bytes. Empty: the state was made after that gradient, so the ledger has none."""


class StepInfo(NamedTuple):
    """One shard of one round, which this process computes."""

    round: int
    shard: int
    num_shards: int
    seed: int
    model_version: int
    model_id: bytes = b""
    """Identifies that model, which its version doesn't after a restore or a rewind."""
    shard_state_artifact: str = ""
    """The shard's state before this step, or before `replay`."""
    rows: RowSpan = RowSpan()
    """The cursor of the shard."""
    previous_digest: bytes = b""
    """BLAKE3 of the shard's last gradient. Empty without a cluster."""
    previous_round: int | None = None
    """The round of that gradient. None: the shard has had none."""
    replay: tuple[StepInfo, ...] = ()
    """The shard's steps since its state was stored, the oldest first."""
    gradient_digest: bytes = b""
    """For a replay or a verification: BLAKE3 of its accepted gradient."""
    sync_messages: tuple[bytes, ...] = ()
    """With pinned shards: the message of each shard in the round before."""
    is_after_end: bool = False
    """With pinned shards: the job has ended before this step, so its model is the final one."""
    has_moved: bool = False
    """Another process has computed the shard's last gradient."""
    has_same_program: bool = False
    """The job's code and arguments are still those of that gradient."""
    held_state: StateId | None = None
    """If a worker still holds this state, it replaces `replay`."""
    must_restart: bool = False
    """This is no step: the process must end, and a new one starts in its place."""
    is_elastic: bool = False
    donor: StepInfo | None = None
    """The shard has missed rounds. This names the state of another one, and the rounds since."""
    early_updates: int = 0
    """Of a committed step: the trainer has pushed it early, after so many updates. 0: it hasn't."""
    closing_messages: tuple[bytes, ...] = ()
    """Of a committed step: the `sync_messages` of the next one, if they are known."""

    @property
    def stored_round(self) -> int:
        """The first round that a trainer computes from `shard_state_artifact`."""
        return self.replay[0].round if self.replay else self.round

    def __str__(self) -> str:
        return f"Step(round={self.round}, shard={self.shard}/{self.num_shards})"


def with_closing_messages(steps: Sequence[StepInfo]) -> list[StepInfo]:
    """steps: of consecutive rounds; at least one."""
    pairs = itertools.pairwise(steps)
    closed = [step._replace(closing_messages=later.sync_messages) for step, later in pairs]
    return [*closed, steps[-1]]


class StoredState(NamedTuple):
    """How another trainer gets the state of a shard after a step."""

    artifact: str = ""
    """A state. "": the empty one."""
    replayed_rounds: int = 0
    """It must then replay the shard's steps of this many rounds."""


class BatchSpan(NamedTuple):
    """The part of its data that a shard of an elastic job has passed in one round."""

    loop_name: str
    """Empty if it counts the updates of the whole training."""
    first: int
    used: int
    skipped: int = 0
    batch_size: int = 0


class GradientInfo(NamedTuple):
    """What the ledger records about a gradient."""

    weight: float
    metrics_json: str
    state: StoredState
    rows: RowSpan | None
    compute_s: float
    sketch: bytes = b""
    is_skipped: bool = False
    """The step's gradient wasn't finite, so the file changes nothing."""
    sync_message: bytes = b""
    repeated_s: float = 0.0
    """The time of restores, and of steps that didn't count, since the last gradient."""
    batches: BatchSpan | None = None
    needs_main: bool = False
    """In an elastic job: the round must wait for the main shard."""
    delay: int = 0
    """Of the loop, in updates."""
    state_blake3: bytes = b""
    """Of the state after the step, if only a worker gets that."""


class Backend(Protocol):
    """Sends models to a job, and receives its gradients. Calls retry by themselves, and return when
    their effect is certain."""

    info: JobInfo

    def init_model(self, file: File, rule: RoundRule) -> PushResult:
        """Offers model 0, and the rule that makes the next model from the gradients of a round."""

    def needs_frozen(self, name: str) -> bool:
        """Returns whether `store_frozen` would read its file."""

    def store_frozen(self, name: str, file: File) -> None:
        """Stores the file of the frozen tensors, unless an artifact has this name."""

    def next_step(self) -> StepInfo | None:
        """Waits for the next step. Returns None if the job needs no more steps of this process."""

    def get_model(self, version: int | None, model_id: bytes) -> tuple[int, Buffer]:
        """Returns the version and file of a model; the newest one if `version` is None. `model_id`
        is that of its `StepInfo`, or empty."""

    def model_digest(self, version: int) -> bytes:
        """Returns the BLAKE3 of the last model from `get_model`, if a worker has computed it and it
        has this version. Otherwise it is empty."""

    def distrust_state(self) -> None:
        """Makes the next step begin at an older state than the last one did."""

    def get_state(self, artifact: str, shard: int) -> Snapshot:
        """Returns the bytes of a state. Raises StateIsGone."""

    def put_state(self, file: File, shard: int) -> str:
        """Stores the state of a shard, and returns its id. Any thread can call it."""

    def keep_state(self, name: StateId, state: Snapshot) -> None:
        """Hands a detached state to the worker, which stores it in the background."""

    def await_state(self, shard: int) -> str:
        """Returns the id of the shard's last kept state, once it is stored. Any thread can call
        it."""

    def get_held_state(self, name: StateId) -> Snapshot | None:
        """Returns a state from this worker or another one, or None if none has it."""

    def keep_final_state(self, name: StateId, state: Snapshot | None) -> None:
        """Like `keep_state`, for the state behind a loop. None stands for the last such state,
        after a round that has changed nothing. `keep_state` drops it."""

    def await_final_state(self, shard: int) -> None:
        """Returns when the ledger has the final state. Any thread can call it."""

    def send_digest(self, round: int, shard: int, digest: bytes, sketch: bytes) -> None:
        """Sends the digest of a replayed step's gradient, which the ledger compares."""

    def is_assigned(self, step: StepInfo) -> bool:
        """Returns whether the job still needs this step from this process."""

    def await_pace(self, round: int) -> bytes:
        """Waits until half of the trainers of an elastic job have pushed, and returns the message
        of one of them. It is empty if the round ends before. Any thread can call it."""

    def detach(self, raw: RawGradient) -> RawGradient:
        """Returns a copy, so that the script can change its arrays during `push`. It is valid until
        the backend gets another gradient."""

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        """Sends a gradient. Doesn't use `raw` after it returns."""

    def digest_of(self, step: StepInfo, raw: RawGradient) -> bytes:
        """Returns the digest that `push` would give a gradient. Raises TensorFileError."""

    def has_ended(self) -> bool:
        """Returns whether the job has ended. Any thread can call it."""

    def wait_for_offers(self) -> None:
        """Waits until the round of the last offered gradient is committed, unless that needs
        another step of this process. Any thread can call it."""

    def final_version(self) -> int | None:
        """Returns the version of the last model, or None for the newest."""

    def stop(self) -> None:
        """Completes the job with its newest model."""

    def report_refusal(self, reason: str) -> None:
        """Pauses the job, or fails one that has no round yet. All its trainers are stopped."""

    def report_nondeterministic(self, operation: str) -> None:
        """Records that the script needs an operation without a deterministic kernel."""

    def is_paused(self) -> bool:
        """Returns whether the job waits for its user."""

    def should_stop(self) -> bool:
        """Returns whether the task is cancelled or its worker drains."""

    def set_result(self, result_json: str) -> None:
        """Sets the task's result. It is stored if the process exits with status 0."""

    def close(self) -> None:
        """Closes the connection."""
