"""Runs a job without a cluster.

This process computes all shards, and combines their gradients with the same arithmetic as a
cluster. It stores nothing on disk.
"""

from __future__ import annotations

from typing import NamedTuple

from .._aggregation import weighted_mean
from .._aggregation.round_rule import RoundRule
from .._generated.wire_limits import SKIPPED_IN_A_ROW_MAX
from .._tensors import gradient_encoding, tensor_file
from .._tensors.raw_gradient import RawGradient
from ..errors import RaftgridError, TensorFileError
from ..seeds import shard_seed
from .backend import GradientInfo, JobInfo, Outcome, PushResult, StepInfo
from .data_rows import RowSpan
from .snapshot import Snapshot
from .sole_trainer import SoleTrainer


class _Accepted(NamedTuple):
    """An accepted gradient."""

    weight: float
    data: bytes
    metrics_json: str
    is_skipped: bool


class LocalBackend(SoleTrainer):
    """Yields the shards of a round in order. The next model is made when the first step of the next
    round is requested."""

    def __init__(self, info: JobInfo) -> None:
        self.info = info
        self.metrics: list[dict[str, float]] = []
        """Mean metrics of each committed round."""
        self._models: list[bytes] = []
        self._state: bytes | None = None
        self._rule = RoundRule()
        self._step: StepInfo | None = None
        self._accepted: dict[int, _Accepted] = {}
        self._row_total = 0
        self._cursors = [0] * info.num_shards
        self._rejection = ""
        self._skipping_rounds = 0
        self._is_stopped = False

    def init_model(self, file: tensor_file.File, rule: RoundRule) -> PushResult:
        data = bytes(file)
        params = tensor_file.from_bytes(data)
        wrong = "the model has no tensors" if not params else tensor_file.not_finite(params)
        if wrong is not None:
            return PushResult(Outcome.REJECTED, wrong)
        if self._models:
            same = self._models[0] == data
            return (
                PushResult(Outcome.DUPLICATE)
                if same
                else PushResult(Outcome.MISMATCH, "model 0 has other bytes")
            )
        self._models.append(data)
        self._rule = rule
        return PushResult(Outcome.ACCEPTED)

    def needs_frozen(self, name: str) -> bool:
        return False

    def store_frozen(self, name: str, file: tensor_file.File) -> None:
        return None

    def next_step(self) -> StepInfo | None:
        if not self._models:
            raise RaftgridError(
                "there is no model: call job.init_model(params) before job.rounds()"
            )
        if self._is_stopped:
            return None
        if self._step is not None and self._step.shard not in self._accepted:
            # A cluster would give this step to another worker.
            why = f"was rejected: {self._rejection}" if self._rejection else "was not pushed"
            raise RaftgridError(f"round {self._step.round} shard {self._step.shard} {why}")
        if len(self._accepted) == self.info.num_shards:
            self._commit_round()
        round_now = len(self._models) - 1
        if round_now >= self.info.rounds:
            self._step = None
            return None
        shard = self._next_shard(round_now)
        seed = shard_seed(self.info.seed, round_now, shard)
        rows = RowSpan(self._row_total, self._cursors[shard])
        previous = round_now - 1 if round_now else None
        self._step = StepInfo(
            round_now, shard, self.info.num_shards, seed, round_now, b"", "", rows, b"", previous
        )
        return self._step

    def _next_shard(self, round: int) -> int:
        return len(self._accepted)

    def _commit_round(self) -> None:
        in_order = [self._accepted[shard] for shard in range(self.info.num_shards)]
        with_data = [accepted for accepted in in_order if accepted.weight > 0.0]
        if not with_data:
            raise RaftgridError(f"no shard had data in round {len(self._models) - 1}")
        self._skipping_rounds = (
            self._skipping_rounds + 1 if any(it.is_skipped for it in with_data) else 0
        )
        if self._skipping_rounds >= SKIPPED_IN_A_ROW_MAX:
            raise RaftgridError(
                f"{self._skipping_rounds} rounds in a row had a gradient that wasn't finite"
            )
        contributions = [(accepted.weight, accepted.data) for accepted in with_data]
        model, self._state = self._rule.next_model(
            self._models[-1], self._state, contributions, len(self._models) - 1
        )
        metrics = weighted_mean.mean_metrics(
            [(accepted.weight, accepted.metrics_json) for accepted in with_data]
        )
        self.metrics.append(metrics)
        self._models[-1] = b""  # frees the last model
        self._models.append(model)
        self._accepted = {}
        shown = "".join(f" {name}={value:.4f}" for name, value in metrics.items())
        print(f"round {len(self._models) - 1}/{self.info.rounds}{shown}", flush=True)

    def get_model(self, version: int | None, model_id: bytes) -> tuple[int, bytes]:
        newest = len(self._models) - 1
        wanted = newest if version is None else version
        if newest < 0 or wanted != newest:
            raise RaftgridError(
                f"model {wanted} does not exist: "
                f"without a cluster, only the newest one, {newest}, is kept"
            )
        return wanted, self._models[wanted]

    def newest_model(self) -> tuple[int, bytes]:
        """Returns the version and the file. They are -1 and empty before the first model."""
        return len(self._models) - 1, self._models[-1] if self._models else b""

    def follow(self, version: int, model: bytes) -> None:
        """Takes the newest model from rank 0, which runs the job."""
        self._models = [b""] * version + [model]

    def get_state(self, artifact: str, shard: int) -> Snapshot:
        raise AssertionError("without a cluster, the trainer holds all states")

    def has_ended(self) -> bool:
        return self._is_stopped or len(self._models) > self.info.rounds

    def wait_for_offers(self) -> None:
        return None

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        data = bytes(raw.encode())
        if self._is_stopped or step.round != len(self._models) - 1:
            return PushResult(Outcome.STALE, f"round {step.round} is closed")
        before = self._accepted.get(step.shard)
        if before is not None:
            same = before.data == data
            return (
                PushResult(Outcome.DUPLICATE)
                if same
                else PushResult(Outcome.MISMATCH, "other bytes were accepted")
            )
        try:
            gradient_encoding.decode(tensor_file.from_bytes(self._models[-1]), data)
        except TensorFileError as error:
            self._rejection = str(error)
            return PushResult(Outcome.REJECTED, self._rejection)
        self._accepted[step.shard] = _Accepted(
            gradient.weight, data, gradient.metrics_json, gradient.is_skipped
        )
        if (rows := gradient.rows) is not None:
            self._row_total = rows.total
            self._cursors[step.shard] = rows.first + rows.length
        self._rejection = ""
        return PushResult(Outcome.ACCEPTED)

    def final_version(self) -> int | None:
        return None

    def stop(self) -> None:
        self._is_stopped = True

    def report_refusal(self, reason: str) -> None:
        return None

    def report_nondeterministic(self, operation: str) -> None:
        return None

    def is_paused(self) -> bool:
        return False

    def should_stop(self) -> bool:
        return False

    def set_result(self, result_json: str) -> None:
        print(f"result {result_json}", flush=True)

    def close(self) -> None:
        return None
