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
        self._schedulers = list(filter(_checks.is_scheduler, self._kept))
        self._settings, in_job = _translate.optimizer(optimizer)
        has_own_schedule = self._schedule is not None
        if not has_own_schedule:
            _checks.check_scheduler_is_kept(optimizer, self._kept)
            self._schedule = _known_schedule or _translate.schedule(self._schedulers)
            if self._schedulers and self._schedule is None:
                self._settings, in_job = None, []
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
        self._gradients: List[Tuple[Any, Any]] = []
        """Parameters with their gradients, from `optimizer.step()` until the push."""

    def _job_settings(self) -> Dict[str, Any]:
        return {"optimizer": self._settings}

    def _stateful(self) -> List[Any]:
        if self._local:
            return [self.optimizer, *self._kept]
        # A step without state saves an upload.
        return [each for each in self._kept if each not in self._schedulers]

    def _is_complete(self) -> bool:
        return bool(self._gradients)

    def _check_rate_may_change(self) -> None:
        if self._schedule is None and not self._schedulers:
            raise RaftgridError(
                "the loop changes the learning rate, but the job applies it: use a scheduler, such as LambdaLR, "
                "and pass keep=[scheduler]"
            )

    def _check_other_optimizer(self, other: Any) -> None:
        own = set(_checks.parameters(self.optimizer))
        if not (set(_checks.parameters(other)) - own).isdisjoint(self.model.parameters()):
            raise RaftgridError("DataParallel takes one optimizer for the model: use parameter groups, or DiLoCo")
        super()._check_other_optimizer(other)

    def _checks_after_update(self) -> List[_checks.WriteCheck]:
        in_job = _checks.WriteCheck(
            set(self.model.parameters()) - self._local,
            "the loop changes a parameter after optimizer.step(), but DataParallel sends only gradients: "
            "to keep the change, use DiLoCo",
        )
        return [*super()._checks_after_update(), in_job]

    def _before_optimizer_step(self, optimizer: Any, args: Any, kwargs: Any) -> Any:
        super()._before_optimizer_step(optimizer, args, kwargs)
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        if closure is None:
            self._take_gradients()
            return None

        def compute_and_take() -> Any:
            loss = closure()
            self._take_gradients()
            return loss

        return args[:1], {"closure": compute_and_take}

    def _take_gradients(self) -> None:
        """Leaves only the gradients of local parameters to the optimizer."""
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

    def _push(self, step: Step, rows: int, metrics: Dict[str, float], state: Any) -> None:
        for parameter, gradient in self._gradients:
            parameter.grad = gradient
        self._gradients = []
        step.push(PartlyUpdated(self.model, self._local), rows, metrics, state=state)
