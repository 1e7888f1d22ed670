"""Encodes the gradient of a step and sends it, and keeps the state of its shard."""

from __future__ import annotations

import json
import logging
import math
import time
from collections.abc import Mapping
from typing import Any

from .._aggregation.weighted_mean import mean_metrics
from .._common.limits import NEGLIGIBLE_WEIGHT
from .._tensors import nested_values, sketch, tensor_file
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Params, Values
from ..errors import RaftgridError, TensorFileError
from .backend import GradientInfo, Outcome, PushResult, StepInfo
from .data_rows import RowReader
from .held_states import Held
from .reports import metrics_json
from .snapshot import Snapshot
from .trainer import Trainer

_log = logging.getLogger("raftgrid")


class Assignment:
    """One shard of one round, which this trainer must answer. The script gets it as a `Step`.

    is_continued: the last step of this process made the state `before`.
    """

    def __init__(self, trainer: Trainer, info: StepInfo, before: Held, is_continued: bool) -> None:
        self.trainer = trainer
        self.info = info
        self.before = before
        self.is_continued = is_continued
        self.is_replay = bool(info.gradient_digest)
        self.is_answered = False
        self.is_skipped = False
        self.keeps_state = False
        """True if the shard keeps its state from before this step, whatever the script has now."""
        self.after: Held | None = None
        """The state after this step, once its gradient counts."""
        seed = None if trainer.is_private else trainer.backend.info.seed
        island = trainer.island
        self.rows = RowReader(
            seed, info.shard, info.num_shards, info.rows, island.rank, island.size
        )
        self._sketch = b""
        self._started_s = time.monotonic() - trainer.fetch_s

    def has_data(self, weight: float) -> bool:
        """Returns whether any rank pushes a weight above 0. Raises ValueError."""
        weight = float(weight)
        if not math.isfinite(weight) or weight < 0.0:
            raise ValueError(f"the weight is {weight}: it must be finite and at least 0")
        found = set(self.trainer.island.gather(weight > 0.0))
        if len(found) > 1:
            raise RaftgridError(
                "some ranks of this trainer skip the step, and others push: all must do the same"
            )
        return weight > 0.0

    def push(
        self,
        contribution: Values,
        weight: float,
        metrics: Mapping[str, float] | None,
        state: Any,
    ) -> PushResult:
        """See `Step.push`. Call `has_data` first. Only rank 0 uses `contribution`, and only if it
        has a weight."""
        compute_s = time.monotonic() - self.trainer.fetch_s - self._started_s
        self.trainer.check_noise_is_secret()
        if self.trainer.is_private and state is not None:
            raise RaftgridError(
                "the state of a shard goes through the cluster, and this job is private: "
                "push without state"
            )
        # A single rank copies its state after it has sent the gradient, while the round is summed.
        own = Snapshot(() if state is None else nested_values.to_file(state, {}).views())
        total, reported, script = self._with_other_ranks(
            float(weight), metrics_json({} if metrics is None else metrics), own
        )
        result = self.trainer.island.from_first(
            lambda: self._answer(contribution, total, reported, script, compute_s)
        )
        self.is_answered = True
        return result

    def skip(self, metrics: Mapping[str, float] | None) -> PushResult:
        """See `Step.skip`."""
        self.has_data(0.0)
        return self.push({}, 0.0, metrics, None)

    def _with_other_ranks(
        self, weight: float, metrics: str, state: Snapshot
    ) -> tuple[float, str, Snapshot]:
        """Returns the weight, the metrics and the state of the whole island."""
        island = self.trainer.island
        if island.size == 1:
            return weight, metrics, state
        weights, reports, states, spans = zip(
            *island.gather((weight, metrics, state.detached(), self.rows.span))
        )
        if len(set(spans)) > 1:
            raise RaftgridError(
                "the ranks of this trainer took different numbers of rows: "
                "all must call step.rows alike"
            )
        mean = mean_metrics([(each or 1.0, report) for each, report in zip(weights, reports)])
        return sum(weights), json.dumps(mean), island.join_states(states)

    def _answer(
        self,
        contribution: Values,
        weight: float,
        metrics: str,
        script: Snapshot,
        compute_s: float,
    ) -> PushResult:
        if weight == 0.0:
            # It doesn't count, but the file must fit the model.
            raw = RawGradient.unchanged(self.model())
            state = script or self.before.checked_state()
            self.keeps_state = not script
        elif not tensor_file.are_finite(contribution):
            _log.warning("%s is skipped, because its gradient isn't finite", self.info)
            raw = RawGradient.unchanged(self.model())
            self.is_skipped = True
            self.keeps_state = True
            weight = NEGLIGIBLE_WEIGHT
            metrics = "{}"
            state = self.before.checked_state()
        else:
            self.trainer.check_model_was_loaded(self.info)
            try:
                raw = self.trainer.raw_gradient(self.info, contribution)
            except TensorFileError as error:
                raise TensorFileError(f"{self.info}: {error}") from None
            state = script
            self._sketch = (
                sketch.of_contribution(contribution) if self.trainer.has_tolerance else b""
            )
        if self.is_replay:
            result = self._finish_replay(raw, state)
        else:
            result = self._send(raw, weight, metrics, state, compute_s)
        if not result.ok and not (
            result.outcome is Outcome.MISMATCH and self.trainer.has_tolerance
        ):
            _log.warning(
                "%s: the gradient doesn't count (%s): %s",
                self.info,
                result.outcome.value,
                result.reason,
            )
        if result.outcome is Outcome.REJECTED:
            self.trainer.count_rejection(self.info, result.reason)
        return result

    def _send(
        self,
        raw: RawGradient,
        weight: float,
        metrics: str,
        state: Snapshot,
        compute_s: float,
    ) -> PushResult:
        trainer = self.trainer
        info = self.info
        stored = trainer.states.for_gradient(info, self.before, state)
        rows = self.rows.span if weight > 0.0 and self.rows.span.length else None
        gradient = GradientInfo(
            weight, metrics, stored, rows, compute_s, self._sketch, self.is_skipped
        )
        is_with_worker = stored.replayed_rounds > 0 and not trainer.is_local
        blake3 = state.blake3() if is_with_worker else b""
        gradient = gradient._replace(repeated_s=trainer.repeated_s, state_blake3=blake3)
        result = trainer.backend.push(info, raw, gradient)
        counts = result.ok and not result.is_repetition
        trainer.repeated_s = 0.0 if counts else trainer.repeated_s + compute_s
        with trainer.states.keeping:
            if result.outcome is Outcome.OFFERED or is_with_worker:
                trainer.drain.watch()
            if counts and self.after is None:
                copy = state.detached()
                self.after = Held(copy, info.round, result.digest, is_with_worker, blake3)
                trainer.states.keep(info.shard, self.after)
        return result

    def _finish_replay(self, raw: RawGradient, state: Snapshot) -> PushResult:
        info = self.info
        self.after = Held(state.detached())
        if info.gradient_digest != (digest := self.trainer.backend.digest_of(info, raw)):
            self.trainer.backend.send_digest(info.round, info.shard, digest, self._sketch)
            return PushResult(
                Outcome.MISMATCH,
                "the replay differs from the accepted gradient, so its state may, too",
            )
        return PushResult(Outcome.DUPLICATE, "the step was replayed")

    def model(self) -> Params:
        """Returns the model of this step as read-only arrays."""
        return self.trainer.model(self.info.model_version, self.info.model_id)
