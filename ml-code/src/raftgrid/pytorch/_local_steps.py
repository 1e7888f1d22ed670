"""Many updates on each shard between two exchanges."""

from __future__ import annotations

from typing import Any, Dict, List, Optional

from ..errors import RaftgridError
from ..job import Step
from ..optimizer import DiLoCo, Optimizer
from . import _checks
from ._run import Run

EVERY_DEFAULT = 500
_SLOW_DOWNLOADS = {"update_bits": 4}
_SLOW_UPLOADS: Dict[str, Any] = {"encoding": "i4", "error_feedback": True}


class LocalSteps(Run):
    """The block that `raftgrid.DiLoCo(model, optimizer, ...)` makes.

    In a round, each shard trains the model with `optimizer` and sends the change. The state of
    `optimizer` belongs to the shard, and moves with it. `Run` has the other arguments and the
    exceptions, and `raftgrid.optimizer.DiLoCo` names the paper.

    Args:
        every: calls of `optimizer.step()` in a round.
        outer: makes the next model from the changes. The default is `DiLoCo(lr=0.7, momentum=0.9)`.
            `schedule` changes its rate.
        slow_links: sends 4 bits for each parameter in both directions.
    """

    def __init__(
        self,
        model: Any,
        optimizer: Any,
        every: int = EVERY_DEFAULT,
        *,
        outer: Optional[Optimizer] = None,
        slow_links: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(model, optimizer, every, **options)
        _checks.check_scheduler_is_kept(optimizer, self._kept)
        self._outer = outer or DiLoCo()
        self._slow_links = slow_links

    def _job_settings(self) -> Dict[str, Any]:
        return {"optimizer": self._outer, **(_SLOW_DOWNLOADS if self._slow_links else {})}

    def _stateful(self) -> List[Any]:
        return [self.optimizer, *self._kept]

    def _is_complete(self) -> bool:
        return self._updates == self.every

    def _check_rate_may_change(self) -> None:
        if not self._global_step_was_read and not any(map(_checks.is_scheduler, self._kept)):
            raise RaftgridError(
                "the learning rate changes, and would differ between processes: "
                "pass keep=[scheduler], or compute it from run.global_step"
            )

    def _push(self, step: Step, rows: int, metrics: Dict[str, float], state: Any) -> None:
        step.push_delta(None, self.model, rows, metrics, state=state, **(_SLOW_UPLOADS if self._slow_links else {}))
