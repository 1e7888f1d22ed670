"""Leaves the clipping of gradients to the job, because only the job has their mean."""

from __future__ import annotations

import math
from contextlib import ExitStack
from functools import partial
from typing import Any, Callable, Dict, List

import torch
from torch.nn.utils import clip_grad

from ..errors import RaftgridError
from . import _checks


class ClipHook(ExitStack):
    """Until it is closed, `clip_grad_norm_` only measures the optimizer's gradients, and notes its limit.

    place: returns the script's current line.
    """

    def __init__(self, optimizer: Any, place: Callable[[], str]) -> None:
        super().__init__()
        self._optimizer, self._place = optimizer, place
        self.limits: Dict[Any, float] = {}
        """For each parameter that this step has clipped. The step must clear it."""
        self._norm: Any = None
        self._is_measuring = False
        self._replace(clip_grad.clip_grad_norm_, self._clip_norm)
        for name in ("clip_grad_value_", "_clip_grads_with_norm_"):
            if hasattr(clip_grad, name):
                self._replace(getattr(clip_grad, name), self._clip_otherwise)

    def _replace(self, public: Any, own: Callable[..., Any]) -> None:
        """Replaces the function inside of its decorator, because scripts import it by name before the block."""
        original = public.__wrapped__
        (cell,) = (each for each in public.__closure__ if each.cell_contents is original)
        cell.cell_contents = partial(own, original)
        self.callback(setattr, cell, "cell_contents", original)

    def _clip_norm(
        self, original: Any, parameters: Any, max_norm: float, norm_type: float = 2.0, *args: Any, **kwargs: Any
    ) -> Any:
        parameters, own = _as_list(parameters), set(_checks.parameters(self._optimizer))
        is_own = not own.isdisjoint(parameters)
        if is_own and float(max_norm) != math.inf:
            self._check(parameters, float(max_norm), float(norm_type))
            self.limits = dict.fromkeys(parameters, float(max_norm))
        self._is_measuring = True
        try:
            norm = original(parameters, math.inf if is_own else max_norm, norm_type, *args, **kwargs)
        finally:
            self._is_measuring = False
        self._norm = norm if is_own else self._norm
        return norm

    def _check(self, parameters: List[Any], max_norm: float, norm_type: float) -> None:
        if norm_type != 2.0 or not max_norm > 0.0:
            raise self._refusal("clips only the Euclidean norm, to a limit above 0")
        # A script may drop a gradient that isn't finite, and go on with the next batch.
        if self.limits and self._norm.isfinite():
            raise self._refusal("clips once in an update: call clip_grad_norm_ only before optimizer.step()")
        if any(each.grad is not None for each in set(parameters).difference(_checks.parameters(self._optimizer))):
            raise self._refusal("clips only what the optimizer trains: leave out or freeze the other parameters")

    def _clip_otherwise(self, original: Any, parameters: Any, *args: Any, **kwargs: Any) -> Any:
        parameters = _as_list(parameters)
        if set(_checks.parameters(self._optimizer)).isdisjoint(parameters):
            return original(parameters, *args, **kwargs)
        if not self._is_measuring:
            raise self._refusal("clips only with clip_grad_norm_")
        return None

    def _refusal(self, why: str) -> RaftgridError:
        return RaftgridError(f"{self._place()}: DataParallel {why}, or use raftgrid.DiLoCo")


def _as_list(parameters: Any) -> List[Any]:
    return [parameters] if torch.is_tensor(parameters) else list(parameters)
