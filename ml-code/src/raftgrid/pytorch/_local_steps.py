"""Many updates on each shard between two exchanges."""

from __future__ import annotations

from typing import Any, Dict, Optional

from ..job import Step
from ..optimizer import DiLoCo, Optimizer
from . import _shared_moments
from ._run import Run

EVERY_DEFAULT = 500
_SLOW_DOWNLOADS = {"update_bits": 4}


class LocalSteps(Run):
    """The block that `raftgrid.DiLoCo(model, optimizer, ...)` makes.

    In a round, each shard trains the model with `optimizer` and sends the change. The state of
    `optimizer` belongs to the shard, and moves with it. `Run` has the other arguments and the
    exceptions, and `raftgrid.optimizer.DiLoCo` names the paper.

    Args:
        every: updates in a round. The last round of an epoch may have fewer.
        outer: makes the next model from the changes. The default is `DiLoCo(lr=1.0, momentum=0.5)`.
            `schedule` changes its rate.
        slow_links: sends 4 bits for each parameter in both directions.
        shared_state: for Adam and AdamW. All shards begin a round with the same, simplified state.
            None is stored or replayed, so a crash costs one step. The model differs from that
            without it.
    """

    def __init__(
        self,
        model: Any,
        optimizer: Any,
        every: int = EVERY_DEFAULT,
        *,
        outer: Optional[Optimizer] = None,
        slow_links: bool = False,
        shared_state: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(model, optimizer, every, **options)
        self._outer = outer or DiLoCo()
        self._slow_links = slow_links
        self._shares_state = shared_state
        self._shared: Optional[_shared_moments.SharedMoments] = None
        if shared_state:
            _shared_moments.check(self.optimizer)

    def _begin_step(self, step: Step) -> None:
        if self._shared is not None:
            self._shared.begin_step(self.global_step)

    def _end_step(self) -> None:
        if self._shared is not None:
            self._shared.end_step()

    def _job_settings(self) -> Dict[str, Any]:
        if self._shares_state:
            self._shared = _shared_moments.SharedMoments(self.model, self.optimizer)
            self._hooks.callback(self._shared.remove)
        return {"optimizer": self._outer, **(_SLOW_DOWNLOADS if self._slow_links else {})}

    def _has_local_state(self) -> bool:
        return True

    def _push(self, step: Step, weight: int, metrics: Dict[str, float], state: Any) -> None:
        # The rounding errors of error feedback would be a large state again.
        options: Dict[str, Any] = {"encoding": "i4", "error_feedback": not self._shares_state}
        step.push_delta(
            None, self.model, weight, metrics, state=state, **(options if self._slow_links else {})
        )
