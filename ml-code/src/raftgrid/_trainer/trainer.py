"""What a trainer keeps from one step to the next."""

from __future__ import annotations

import hashlib
import logging
import os
import sys
from collections import deque
from typing import Any, Deque, Optional, Set, Tuple

from .._aggregation.round_rule import RoundRule
from .._common.limits import REJECTED_STEPS_KEPT
from .._tensors import pytree, tensor_file, torch_module
from .._tensors.tensor_file import Buffer, Params
from ..errors import RaftgridError
from ..optimizer import DiLoCo, FedAdam, FedAvg, FedAvgM
from .backend import Backend, Outcome, PushResult, StepInfo
from .local_backend import LocalBackend
from .shard_state import HeldStates

_log = logging.getLogger("raftgrid")


class Trainer:
    """Holds the last model and the states of shards, and notices mistakes of the script."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.is_local = isinstance(backend, LocalBackend)
        self.is_private = os.environ.get("RAFTGRID_PRIVATE", "") not in ("", "0")
        self.states = HeldStates(backend)
        self.untrained: Set[str] = set()
        """Frozen parameters and buffers of the first model."""
        self._model: Optional[Buffer] = None
        self._model_version = -1
        self._model_arrays: Optional[Params] = None
        """Views of `_model`."""
        self._script_version: Optional[int] = None
        """Version of the model that the script got last."""
        self._rejected: Deque[Tuple[int, int]] = deque(maxlen=REJECTED_STEPS_KEPT)
        self._expects_deltas = False
        self._warned_of_old_model = False
        self._warned_of_public_noise = False

    def init_model(self, params: Any, rule: RoundRule) -> PushResult:
        """See `Job.init_model`."""
        self._expects_deltas = isinstance(rule.optimizer, (FedAvg, FedAvgM, FedAdam, DiLoCo))
        if pytree.is_module(params):
            self.untrained = torch_module.untrained(params)
        result = self.backend.init_model(tensor_file.to_file(pytree.values(params)), rule)
        if result.outcome is Outcome.REJECTED:
            raise RaftgridError(f"the model was rejected: {result.reason}")
        self._script_version = None if result.outcome is Outcome.MISMATCH else 0
        return result

    def model(self, version: Optional[int], digest: bytes) -> Params:
        """Returns a model as read-only arrays. The arguments are those of `Backend.get_model`."""
        if version is None or version != self._model_version or self._model_arrays is None:
            # Frees the last model first, so that memory never holds two large ones.
            self._model_version, self._model, self._model_arrays = -1, None, None
            self._model_version, self._model = self.backend.get_model(version, digest)
            self._model_arrays = tensor_file.from_bytes(self._model)
        return dict(self._model_arrays)

    def model_sha256(self) -> str:
        return "" if self._model is None else hashlib.sha256(self._model).hexdigest()

    def load(self, version: Optional[int], digest: bytes, params: Any) -> Any:
        """See `Step.load`."""
        filled = pytree.fill({} if params is None else params, self.model(version, digest))
        self._script_version = self._model_version
        return filled

    def check_model_was_loaded(self, step: StepInfo) -> None:
        """Warns once if the script never got the model of a step that it pushes. It's no error,
        because what the script computes may not depend on the model."""
        if self._script_version != step.model_version and not self._warned_of_old_model:
            self._warned_of_old_model = True
            _log.warning(
                "%s: the script trains an old model, because it didn't load that of this step: call step.load(params) "
                "at the start of each step",
                step,
            )

    def check_gradient_is_expected(self, step: StepInfo) -> None:
        """Warns once if the optimizer takes deltas. It's no error, because the script may compute
        them itself."""
        if self._expects_deltas:
            self._expects_deltas = False
            _log.warning(
                "%s: the optimizer subtracts what step.push sends: to send new parameters after local steps, call "
                "step.push_delta(None, params)",
                step,
            )

    def check_noise_is_secret(self) -> None:
        """Refuses Opacus in a job with public seeds. Without a cluster, it warns once."""
        if self.is_private or self._warned_of_public_noise or "opacus" not in sys.modules:
            return
        why = "the script uses Opacus, but the job's seed gives away its noise and its batches"
        if not self.is_local:
            raise RaftgridError(f"{why}: submit the job with --private, or with private = true in [train]")
        self._warned_of_public_noise = True
        _log.warning("%s: set RAFTGRID_PRIVATE=1", why)

    def count_rejection(self, step: StepInfo, reason: str) -> None:
        """Raises RaftgridError if the same step was rejected before: the script would repeat it
        forever."""
        if (step.round, step.shard) in self._rejected:
            raise RaftgridError(f"{step} was rejected twice: {reason}")
        self._rejected.append((step.round, step.shard))
