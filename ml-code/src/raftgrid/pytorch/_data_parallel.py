"""One gradient of each shard in a round."""

from __future__ import annotations

from typing import Any, Dict, List, Tuple

from ..errors import RaftgridError
from ..job import Step
from . import _checks, _translate
from ._run import Run


class DataParallel(Run):
    """A block in which `optimizer.step()` hands the gradients to the job, and changes nothing itself.

    The job applies the mean gradient of all shards with the settings of `optimizer`, which must be
    SGD, Adam or AdamW of PyTorch. Raises RaftgridError for settings that the job doesn't have.

    `Run` has the other arguments. Without `schedule`, a scheduler in `keep` becomes the job's
    learning-rate schedule. With it, the loop's own learning rate has no effect.
    """

    def __init__(self, model: Any, optimizer: Any, **options: Any) -> None:
        super().__init__(model, optimizer, 1, **options)
        self._settings = _translate.optimizer(optimizer)
        self._translated: List[Any] = []
        if self._schedule is None:
            self._translated = list(filter(_checks.is_scheduler, self._kept))
            self._schedule = _translate.schedule(optimizer, self._translated)
        self._gradients: List[Tuple[Any, Any]] = []
        """Parameters with their gradients, from `optimizer.step()` until the push."""

    def _job_settings(self) -> Dict[str, Any]:
        return {"optimizer": self._settings}

    def _stateful(self) -> List[Any]:
        # A step without state saves an upload.
        return [each for each in self._kept if each not in self._translated]

    def _is_complete(self) -> bool:
        return bool(self._gradients)

    def _check_rate_may_change(self) -> None:
        if self._schedule is None:
            raise RaftgridError(f"the loop changes the learning rate, but the job applies it: {_translate.HINT}")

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
        """Takes the gradients away, so that the optimizer has nothing to do."""
        found = [(each, each.grad) for each in _checks.parameters(self.optimizer) if each.grad is not None]
        self.model.zero_grad(set_to_none=True)
        # A GradScaler leaves it to a fused optimizer to skip an overflow, and to unscale.
        if getattr(self.optimizer, "found_inf", False):
            return
        scale = getattr(self.optimizer, "grad_scale", None)
        self._gradients = found if scale is None else [(each, gradient / scale) for each, gradient in found]

    def _push(self, step: Step, rows: int, metrics: Dict[str, float], state: Any) -> None:
        for parameter, gradient in self._gradients:
            parameter.grad = gradient
        self._gradients = []
        step.push(self.model, rows, metrics, state=state)
