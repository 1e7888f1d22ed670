"""One gradient of each shard in a round."""

from __future__ import annotations

import logging
from typing import Any, Dict, List, Optional, Tuple

from .._tensors.torch_module import PartlyUpdated
from ..combine import Clipped
from ..errors import RaftgridError
from ..job import Step
from ..schedule import Schedule
from . import _checks, _translate
from ._run import Run

_log = logging.getLogger("raftgrid")
_WEIGHT_WITHOUT_GRADIENT = 1e-30
"""Such a step doesn't count beside another one. With 0, the job would fail if no shard has a gradient."""


class DataParallel(Run):
    """A block in which `optimizer.step()` hands the gradients to the job.

    The job applies the mean gradient of all shards with the settings of `optimizer`. It has SGD, Adam
    and AdamW, with one setting and a few schedules. A parameter that needs something else is local:
    `optimizer` updates it on each shard, and the job averages the results.

    `Run` has the other arguments and exceptions. Without `schedule`, a scheduler in `keep` becomes
    the job's learning-rate schedule. With it, the loop's own learning rate has no effect.

    Raises:
        RaftgridError: some parameters are local, and the block has a `schedule` or `Clipped`.
    """

    def __init__(
        self, model: Any, optimizer: Any, *, _known_schedule: Optional[Schedule] = None, **options: Any
    ) -> None:
        super().__init__(model, optimizer, 1, **options)
        self._known_schedule = _known_schedule
        self._gradients: List[Tuple[Any, Any]] = []
        """Parameters with their gradients, from `optimizer.step()` until the push."""
        self._positions: List[int] = []

    def _job_settings(self) -> Dict[str, Any]:
        optimizer = self.optimizer
        settings, in_job = _translate.optimizer(optimizer)
        has_own_schedule = self._schedule is not None
        if not has_own_schedule:
            # Only a scheduler in `keep` is known to advance with each update.
            kept = [each for each in self._schedulers if any(each is other for other in self._kept)]
            self._schedule = self._known_schedule or _translate.schedule(kept if kept == self._schedulers else [])
            if self._schedulers and self._schedule is None:
                settings, in_job = None, []
        self._local = set(_checks.parameters(optimizer)) - set(in_job)
        local_values = _translate.count_values(list(self._local))
        if local_values and has_own_schedule:
            raise RaftgridError(
                "schedule needs SGD, Adam or AdamW with one setting for all parameters: "
                "use a scheduler of PyTorch instead, and pass keep=[scheduler]"
            )
        if local_values and isinstance(self._combine, Clipped):
            raise RaftgridError(
                "Clipped needs SGD, Adam or AdamW with one setting for all parameters: clip in the loop instead"
            )
        if local_values:
            _log.warning(
                "raftgrid: the job can't follow your optimizer and scheduler for %s of %s values: "
                "each shard updates these itself, and the job averages the results",
                f"{local_values:,}",
                f"{_translate.count_values(_checks.parameters(optimizer)):,}",
            )
        self._write_check = _checks.WriteCheck(
            set(self.model.parameters()) - self._local,
            "the loop changes a parameter after optimizer.step(), but DataParallel sends only gradients: "
            "to keep the change, use DiLoCo",
        )
        self._follows_rates, self._first_rates = (
            bool(in_job) and not has_own_schedule,
            _checks.learning_rates(optimizer),
        )
        return {"optimizer": settings}

    def _has_local_state(self) -> bool:
        return bool(self._local)

    def _begin_step(self, step: Step) -> None:
        self._positions = self._scheduler_positions()

    def _scheduler_positions(self) -> List[int]:
        return [each.last_epoch for each in self._schedulers if hasattr(each, "last_epoch")]

    def _end_step(self) -> None:
        """Raises RaftgridError if the job's learning rate isn't that of the loop."""
        if not self._follows_rates or not self._gradients:
            return
        if self._schedule is None and _checks.learning_rates(self.optimizer) != self._first_rates:
            raise RaftgridError(
                "the loop changes the learning rate, but the job applies it: use a scheduler, or DiLoCo"
            )
        if any(a == b for a, b in zip(self._positions, self._scheduler_positions())):
            raise RaftgridError("a scheduler in `keep` must advance with each update: leave it out of `keep`")

    def _check_other_optimizer(self, other: Any) -> None:
        own = set(_checks.parameters(self.optimizer))
        if not (set(_checks.parameters(other)) - own).isdisjoint(self.model.parameters()):
            raise RaftgridError("DataParallel takes one optimizer for the model: use parameter groups, or DiLoCo")
        super()._check_other_optimizer(other)

    def _after_any_optimizer_step(self, optimizer: Any, *args: Any) -> None:
        super()._after_any_optimizer_step(optimizer, *args)
        if self._batch_has_update:
            self._write_check.begin()

    def _end_batch(self) -> None:
        self._write_check.end()
        super()._end_batch()

    def _update(self) -> None:
        """Leaves only the gradients of local parameters to the optimizer."""
        if self._batch_has_update:
            raise RaftgridError("DataParallel takes one optimizer.step() for a batch: use DiLoCo")
        super()._update()
        found = [(each, each.grad) for each in _checks.parameters(self.optimizer) if each.grad is not None]
        self.model.zero_grad(set_to_none=True)
        # A GradScaler leaves it to a fused optimizer to skip an overflow, and to unscale.
        if getattr(self.optimizer, "found_inf", False):
            return
        scale = getattr(self.optimizer, "grad_scale", None)
        self._gradients = found if scale is None else [(each, gradient / scale) for each, gradient in found]
        for parameter, gradient in found:
            if parameter in self._local:
                parameter.grad = gradient

    def _push(self, step: Step, weight: int, metrics: Dict[str, float], state: Any) -> None:
        gradients, self._gradients = self._gradients, []
        self.model.zero_grad(set_to_none=True)
        for parameter, gradient in gradients:
            parameter.grad = gradient
        if gradients:
            step.push(PartlyUpdated(self.model, self._local), weight, metrics, state=state)
        else:
            step.push(
                PartlyUpdated(self.model, frozenset(), may_be_empty=True),
                _WEIGHT_WITHOUT_GRADIENT,
                metrics,
                state=state,
            )
