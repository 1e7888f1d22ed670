"""Checks that a step of the loop gives the same result in every process."""

from __future__ import annotations

import inspect
from typing import Any, List, Optional, Sequence

import torch

from .._limits import BATCHES_PER_UPDATE_MAX
from ..errors import RaftgridError


class Accumulation:
    """Counts the batches of each update.

    A loop counts its batches across the steps of its process. That is harmless only if all updates
    have the same number of them.
    """

    def __init__(self) -> None:
        self._usual: Optional[int] = None
        self._batches = 0

    def count_batch(self, ends_update: bool) -> None:
        self._batches += 1
        if self._batches > BATCHES_PER_UPDATE_MAX:
            raise RaftgridError(
                f"the loop took {BATCHES_PER_UPDATE_MAX} batches without optimizer.step(): "
                "call it on the optimizer that raftgrid got"
            )
        if not ends_update:
            return
        if self._usual not in (None, self._batches):
            raise RaftgridError(
                f"optimizer.step() came after {self._batches} batches, and before that after {self._usual}: "
                "accumulate the same number each time, and don't fetch batches ahead"
            )
        self._usual, self._batches = self._batches, 0


def check_parameters(model: Any, optimizer: Any) -> None:
    """Raises RaftgridError if the optimizer trains something that the job wouldn't have."""
    in_model = {id(parameter) for parameter in model.parameters()}
    if not all(id(parameter) in in_model for parameter in parameters(optimizer)):
        raise RaftgridError(
            "the optimizer has parameters that aren't in the model: pass a module with all of them, "
            "such as torch.nn.ModuleList([encoder, head])"
        )


def check_scheduler_is_kept(optimizer: Any, kept: Sequence[Any]) -> None:
    """Raises RaftgridError if the optimizer has a scheduler that isn't kept."""
    # Each scheduler of PyTorch leaves this key. It may change the rate only after many rounds.
    if "initial_lr" in optimizer.param_groups[0] and not any(map(is_scheduler, kept)):
        raise RaftgridError("the optimizer has a scheduler that raftgrid doesn't know: pass keep=[scheduler]")


def check_scaler_is_kept(kept: Sequence[Any]) -> None:
    """Raises RaftgridError if the caller of `optimizer.step()` is a GradScaler that isn't kept."""
    frame = inspect.currentframe()
    while frame is not None:
        caller = frame.f_locals.get("self") if frame.f_code.co_name == "step" else None
        if is_scaler(caller) and caller not in kept:
            raise RaftgridError("the scale of a GradScaler must move with its shard: pass keep=[scaler]")
        frame = frame.f_back


def is_scaler(value: Any) -> bool:
    return isinstance(value, torch.amp.GradScaler) and value.is_enabled()


def is_scheduler(value: Any) -> bool:
    """Schedulers of other libraries have no common base class."""
    return hasattr(value, "optimizer") and hasattr(value, "step")


def parameters(optimizer: Any) -> List[Any]:
    return [parameter for group in optimizer.param_groups for parameter in group["params"]]


def learning_rates(optimizer: Any) -> List[float]:
    return [float(group.get("lr") or 0.0) for group in optimizer.param_groups]
