"""Leaves the clipping of gradients to the job, because only the job has their mean."""

from __future__ import annotations

import math
from contextlib import ExitStack
from functools import partial
from typing import Any, Callable, Dict, List

import torch
from torch.nn.utils import clip_grad

from .._tensors.torch_module import is_sharded
from ..errors import RaftgridError
from . import _checks


class ClipHook(ExitStack):
    """Until it is closed, `clip_grad_norm_` only measures the optimizer's gradients, and notes its
    limit.

    place: returns the script's current line.
    """

    def __init__(self, optimizer: Any, place: Callable[[], str]) -> None:
        super().__init__()
        self._optimizer = optimizer
        self._place = place
        self.limits: Dict[Any, float] = {}
        """For each parameter that this step has clipped. The step must clear it."""
        self._norm = 0.0
        self._replace(clip_grad.clip_grad_norm_, self._clip_norm)
        self._replace(clip_grad.clip_grad_value_, self._clip_value)
        if hasattr(clip_grad, "_clip_grads_with_norm_"):  # Accelerate calls it, since PyTorch 2.6
            self._replace(clip_grad._clip_grads_with_norm_, self._clip_with_norm)

    def _replace(self, public: Any, own: Callable[..., Any]) -> None:
        """Replaces the function inside of its decorator, because scripts import it by name before
        the block."""
        original = public.__wrapped__
        (cell,) = (each for each in public.__closure__ if each.cell_contents is original)
        cell.cell_contents = partial(own, original)
        self.callback(setattr, cell, "cell_contents", original)

    def _clip_norm(
        self, original: Any, parameters: Any, max_norm: float, *args: Any, **kwargs: Any
    ) -> Any:
        parameters = _as_list(parameters)
        if not self._has_own(parameters):
            return original(parameters, max_norm, *args, **kwargs)
        norm = original(parameters, math.inf, *args, **kwargs)
        self._note(parameters, float(max_norm), norm)
        return norm

    def _clip_with_norm(
        self, original: Any, parameters: Any, max_norm: float, total_norm: Any, foreach: Any = None
    ) -> None:
        parameters = _as_list(parameters)
        if self._has_own(parameters):
            self._note(parameters, float(max_norm), total_norm)
        else:
            original(parameters, max_norm, total_norm, foreach)

    def _clip_value(self, original: Any, parameters: Any, *args: Any, **kwargs: Any) -> None:
        parameters = _as_list(parameters)
        if self._has_own(parameters):
            raise self._refusal("clips only with clip_grad_norm_")
        original(parameters, *args, **kwargs)

    def _has_own(self, parameters: List[Any]) -> bool:
        return not set(_checks.parameters(self._optimizer)).isdisjoint(parameters)

    def _note(self, parameters: List[Any], max_norm: float, norm: Any) -> None:
        if max_norm == math.inf:
            return
        if not max_norm > 0.0:
            raise self._refusal("clips only to a limit above 0")
        # A script may drop a gradient that isn't finite, and go on with the next batch.
        if self.limits and math.isfinite(self._norm):
            raise self._refusal(
                "clips once in an update: call clip_grad_norm_ only before optimizer.step()"
            )
        if any(
            each.grad is not None
            for each in set(parameters).difference(_checks.parameters(self._optimizer))
        ):
            raise self._refusal(
                "clips only what the optimizer trains: leave out or freeze the other parameters"
            )
        self.limits = dict.fromkeys(parameters, max_norm)
        self._norm = _as_float(norm)

    def check_update(self) -> None:
        """Raises RaftgridError unless `optimizer.step()` gets the gradients that the script has
        clipped."""
        if not self.limits or not math.isfinite(self._norm):
            return
        norm = _as_float(clip_grad.clip_grad_norm_(list(self.limits), math.inf))
        is_scaled = getattr(self._optimizer, "grad_scale", None) is not None
        if is_scaled or not math.isclose(norm, self._norm, rel_tol=1e-3):
            raise self._refusal(
                "clips the Euclidean norm of the final gradient: "
                "clip after backward, scaling and unscale_"
            )

    def _refusal(self, why: str) -> RaftgridError:
        return RaftgridError(f"{self._place()}: DataParallel {why}, or use raftgrid.DiLoCo")


def _as_list(parameters: Any) -> List[Any]:
    return [parameters] if torch.is_tensor(parameters) else list(parameters)


def _as_float(norm: Any) -> float:
    return float(norm.full_tensor() if is_sharded(norm) else norm)
