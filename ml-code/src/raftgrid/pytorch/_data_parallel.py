"""One gradient of each shard in a round."""

from __future__ import annotations

from typing import Any, Dict, List, Tuple

from .._common.limits import NEGLIGIBLE_WEIGHT
from .._tensors.hyperparameters import TensorSettings
from .._tensors.torch_module import WithSettings
from ..errors import RaftgridError
from ..job import Step
from . import _checks, _frames, _groups
from ._clipping import ClipHook
from ._run import Run


class DataParallel(Run):
    """A block in which `optimizer.step()` hands the gradients to the job (decision 0072).

    The job applies the mean gradient of all shards, with the settings that the groups of
    `optimizer` have at this moment. `clip_grad_norm_` limits that mean. So S shards follow one
    process with S times the batch, up to rounding. `Run` has the other arguments and exceptions,
    except `schedule`.

    Raises:
        RaftgridError: the optimizer isn't SGD, Adam or AdamW, or the loop clips in another way.
    """

    def __init__(self, model: Any, optimizer: Any, **options: Any) -> None:
        if "schedule" in options:
            raise TypeError(
                "DataParallel follows the learning rate of the loop: use a scheduler of PyTorch"
            )
        super().__init__(model, optimizer, 1, **options)
        self._gradients: List[Tuple[Any, Any]] = []
        """Parameters with their gradients, from `optimizer.step()` until the push."""
        self._settings: Dict[Any, TensorSettings] = {}

    def _job_settings(self) -> Dict[str, Any]:
        self._algorithm = _groups.algorithm(self.optimizer)
        self._clipping = self._hooks.enter_context(
            ClipHook(self.optimizer, lambda: _frames.caller(self._loop.block))
        )
        self._write_check = _checks.WriteCheck(
            self.model.parameters(),
            "the loop changes a parameter after optimizer.step(), "
            "but DataParallel sends only gradients: to keep the change, use DiLoCo",
        )
        return {"optimizer": self._algorithm}

    def _has_local_state(self) -> bool:
        return False

    def _begin_step(self, step: Step) -> None:
        self._clipping.limits = {}
        self._settings = {}

    def _check_other_optimizer(self, other: Any) -> None:
        own = set(_checks.parameters(self.optimizer))
        if not (set(_checks.parameters(other)) - own).isdisjoint(self.model.parameters()):
            raise RaftgridError(
                "DataParallel takes one optimizer for the model: use parameter groups, or DiLoCo"
            )
        super()._check_other_optimizer(other)

    def _after_any_optimizer_step(self, optimizer: Any, *args: Any) -> None:
        super()._after_any_optimizer_step(optimizer, *args)
        if self._batch_has_update:
            self._write_check.begin()

    def _end_batch(self) -> None:
        self._write_check.end()
        super()._end_batch()

    def _update(self) -> None:
        """Takes the gradients away, so that the optimizer changes nothing."""
        if self._batch_has_update:
            raise RaftgridError("DataParallel takes one optimizer.step() for a batch: use DiLoCo")
        self._clipping.check_update()
        super()._update()
        self._settings = _groups.settings(self.optimizer, self._algorithm, self._clipping.limits)
        found = [
            (each, each.grad)
            for each in _checks.parameters(self.optimizer)
            if each.grad is not None
        ]
        self.model.zero_grad(set_to_none=True)
        # A GradScaler leaves it to a fused optimizer to skip an overflow, and to unscale.
        if getattr(self.optimizer, "found_inf", False):
            return
        scale = getattr(self.optimizer, "grad_scale", None)
        self._gradients = (
            found if scale is None else [(each, gradient / scale) for each, gradient in found]
        )

    def _push(self, step: Step, weight: int, metrics: Dict[str, float], state: Any) -> None:
        gradients = self._gradients
        self._gradients = []
        self.model.zero_grad(set_to_none=True)
        for parameter, gradient in gradients:
            parameter.grad = gradient
        # The first shard's settings count for all, even if it has skipped its update.
        settings = self._settings or _groups.settings(
            self.optimizer, self._algorithm, self._clipping.limits
        )
        step.push(
            WithSettings(self.model, settings),
            weight if gradients else NEGLIGIBLE_WEIGHT,
            metrics,
            state=state,
        )
