"""Encodes the gradient of a step, stores the state of its shard, and sends both."""

from __future__ import annotations

import logging
import math
from concurrent.futures import Future
from typing import Any, Mapping, NamedTuple, Optional, Tuple

from .._tensors import gradient_encoding, nested_values, tensor_file
from .._tensors.tensor_file import Params
from ..errors import RaftgridError
from . import shard_state
from .backend import Outcome, PushResult, StepInfo
from .data_rows import RowReader
from .reports import metrics_json
from .shard_state import Held, ShardState
from .trainer import Trainer

_log = logging.getLogger("raftgrid")
ENCODINGS = {"f16": "F16", "bf16": "BF16", "i8": "I8", "i4": "I4"}
"""Values of `encoding`, and their names in `gradient_encoding`."""


class PushOptions(NamedTuple):
    """The keyword arguments of a push."""

    encoding: Optional[str] = None
    error_feedback: bool = False
    state: Any = None
    defer_state: bool = False

    def check(self) -> None:
        """Raises ValueError."""
        if self.encoding is not None and self.encoding not in ENCODINGS:
            raise ValueError(f"encoding is {self.encoding!r}: use {', '.join(ENCODINGS)} or None")
        if self.error_feedback and self.encoding is None:
            raise ValueError('error_feedback needs an encoding, such as "i8"')


class Assignment:
    """One shard of one round, which this trainer must answer. The script gets it as a `Step`."""

    def __init__(self, trainer: Trainer, info: StepInfo, before: ShardState, is_replay: bool = False) -> None:
        self.trainer = trainer
        self.info = info
        self.before = before
        """The state of the shard before this step."""
        self.is_replay = is_replay
        self.is_answered = False
        seed = None if trainer.is_private else trainer.backend.info.seed
        self.rows = RowReader(seed, info.shard, info.num_shards, info.rows)
        self._upload: "Optional[Future[str]]" = None

    def push(
        self,
        contribution: Params,
        weight: float,
        metrics: Optional[Mapping[str, float]],
        options: PushOptions,
    ) -> PushResult:
        """See `Step.push`. With the weight 0, `contribution` is not used."""
        weight = float(weight)
        if not math.isfinite(weight) or weight < 0.0:
            raise ValueError(f"the weight is {weight}: it must be finite and at least 0")
        options.check()
        self.trainer.check_noise_is_secret()
        if self.trainer.is_private and (options.state is not None or options.defer_state):
            raise RaftgridError(
                "the state of a shard goes through the cluster, and this job is private: push without state and "
                "defer_state; a PyTorch loop needs DataParallel with SGD, Adam or AdamW, and no GradScaler"
            )
        reported = "{}" if metrics is None else metrics_json(metrics)
        script = b"" if options.state is None else nested_values.pack(options.state, {})
        if weight == 0.0:
            # It doesn't count, but the file must fit the model.
            frame = tensor_file.to_file(gradient_encoding.unchanged(self.model()))
            after = ShardState(script or self.before.script, self.before.residual)
        else:
            self.trainer.check_model_was_loaded(self.info)
            frame, residual = self._encode(contribution, options)
            after = ShardState(script, residual)
        if self.is_replay:
            result = self._finish_replay(frame, after)
        else:
            result = self._send(frame, weight, reported, after, options.defer_state and not self.trainer.is_local)
        self.is_answered = True
        if not result.ok:
            _log.warning("%s: the gradient doesn't count (%s): %s", self.info, result.outcome.value, result.reason)
        if result.outcome is Outcome.REJECTED:
            self.trainer.count_rejection(self.info, result.reason)
        return result

    def skip(self, metrics: Optional[Mapping[str, float]]) -> PushResult:
        """See `Step.skip`. A deferred state stays deferred."""
        return self.push({}, 0.0, metrics, PushOptions(defer_state=self.is_replay or self._upload is not None))

    def _encode(self, contribution: Params, options: PushOptions) -> Tuple[tensor_file.File, Optional[Params]]:
        """Returns the file of a gradient, and the residual of error feedback."""
        if options.encoding is None:
            return tensor_file.to_file(contribution), None
        arrays, encoding = tensor_file.canonical(contribution), ENCODINGS[options.encoding]
        if options.error_feedback:
            return gradient_encoding.encode_with_feedback(arrays, encoding, self.before.residual or {})
        return gradient_encoding.encode_to_file(arrays, encoding), None

    def _send(
        self, frame: tensor_file.File, weight: float, metrics: str, after: ShardState, defers: bool
    ) -> PushResult:
        backend = self.trainer.backend
        if defers:
            artifact = self.upload_state_before().result()
        elif after.script or after.residual:
            artifact = backend.put_state(shard_state.to_file(after))
        else:
            artifact = ""
        rows = self.rows.span if weight > 0.0 and self.rows.span.length else None
        result = backend.push(self.info, frame, weight, metrics, artifact, rows)
        if result.ok:
            self.trainer.states.keep(self.info.shard, Held(after, artifact, defers))
        return result

    def upload_state_before(self) -> "Future[str]":
        """Starts the upload that a push with `defer_state` names, unless it was started before."""
        if self._upload is None:
            self._upload = shard_state.start_upload(self.trainer.backend, shard_state.to_file(self.before, self.info))
        return self._upload

    def _finish_replay(self, frame: tensor_file.File, after: ShardState) -> PushResult:
        self.trainer.states.keep(self.info.shard, Held(after, self.info.shard_state_artifact, is_deferred=True))
        if self.info.previous_digest and self.info.previous_digest != frame.sha256():
            return PushResult(Outcome.MISMATCH, "the replay differs from the accepted gradient, so its state may, too")
        return PushResult(Outcome.DUPLICATE, "the step was replayed")

    def model(self) -> Params:
        """Returns the model of this step as read-only arrays."""
        return self.trainer.model(self.info.model_version, self.info.model_digest)
