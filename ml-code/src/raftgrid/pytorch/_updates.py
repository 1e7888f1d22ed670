"""Follows the calls of `optimizer.step()`, and skips those whose gradients aren't finite."""

from __future__ import annotations

import logging
from typing import Any, Callable, Dict, List, Tuple

import torch

from .._generated.wire_limits import SKIPPED_IN_A_ROW_MAX
from .._tensors.torch_module import is_sharded
from ..errors import RaftgridError
from . import _checks

_log = logging.getLogger("raftgrid")


def before_update(args: Tuple[Any, ...], kwargs: Dict[str, Any], act: Callable[[], None]) -> Any:
    """Returns the result of a hook of `optimizer.step` that calls `act` when the gradients
    exist."""
    closure = args[1] if len(args) > 1 else kwargs.get("closure")
    if closure is None:
        act()
        return None

    def compute_and_act() -> Any:
        loss = closure()
        act()
        return loss

    return args[:1], {"closure": compute_and_act}


class BadBatches:
    """Drops gradients that aren't finite, as a GradScaler does, and counts them."""

    def __init__(self, model: Any, optimizer: Any) -> None:
        self._model = model
        self._optimizer = optimizer
        self.in_step = 0
        self.in_a_row = 0
        """A part of the shard's state."""
        self._buffers: List[Tuple[Any, Any]] = []

    def begin_step(self, in_a_row: int) -> None:
        self.in_step = 0
        self.in_a_row = in_a_row
        statistics = (buffer for name, buffer in self._model.named_buffers() if "running_" in name)
        self._buffers = [(buffer, buffer.clone()) for buffer in statistics]

    def check(self) -> None:
        """Raises RaftgridError after too many in a row."""
        parameters = [each for each in _checks.parameters(self._optimizer) if each.grad is not None]
        if _are_finite([each.grad for each in parameters]):
            self.in_a_row = 0
            return
        for parameter in parameters:
            parameter.grad = None
        for (
            buffer,
            at_start,
        ) in self._buffers:  # the batch has spoiled the statistics of its norms, too
            buffer.copy_(torch.where(buffer.isfinite(), buffer, at_start))
        self.in_step = self.in_step + 1
        self.in_a_row = self.in_a_row + 1
        _log.warning("raftgrid: an update is skipped, because its gradient isn't finite")
        if self.in_a_row >= SKIPPED_IN_A_ROW_MAX:
            raise RaftgridError(
                f"{self.in_a_row} gradients in a row weren't finite: "
                "correct the data or the learning rate, and continue with `gridctl job resume`"
            )


def _are_finite(gradients: List[Any]) -> bool:
    """A sum is finite only if its terms are. It waits for the device once."""
    dense = (each.coalesce().values() if each.is_sparse else each.detach() for each in gradients)
    sums = [each.sum(dtype=None if each.element_size() >= 4 else torch.float32) for each in dense]
    if not sums:
        return True
    total = (
        sum(sums[1:], sums[0])
        if is_sharded(sums[0])
        else torch.stack([it.to(sums[0].device) for it in sums]).sum()
    )
    return bool((total.full_tensor() if is_sharded(total) else total).isfinite())
