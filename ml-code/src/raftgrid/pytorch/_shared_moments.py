"""One state of Adam for all shards (decision 0069).

Each shard sends the row and column means of its second moments, as buffers of the model. A round
begins with their outer product, and with first moments of zero.

Source of the factors: Shazeer and Stern, "Adafactor", 2018, arXiv:1804.04235.
"""

from __future__ import annotations

from typing import Any, Dict, List

import torch

from .._tensors.torch_module import SHARED_PREFIX, is_sharded, unwrapped
from ..errors import RaftgridError
from . import _checks

_MEAN_MIN = 1e-30


def check(optimizer: Any) -> None:
    """Raises RaftgridError if the optimizer has another state than two moments on one rank."""
    is_adam = type(optimizer) in (torch.optim.Adam, torch.optim.AdamW)
    if not is_adam or any(group["amsgrad"] for group in optimizer.param_groups):
        raise RaftgridError("shared_state needs torch.optim.Adam or AdamW, without amsgrad")
    if any(map(is_sharded, _checks.parameters(optimizer))):
        raise RaftgridError("shared_state doesn't work with FSDP2")


def _factors(moment: Any) -> List[Any]:
    if moment.ndim < 2:
        return [moment]
    return [moment.flatten(1).mean(1), moment.flatten(1).mean(0)]


class SharedMoments:
    """Adds its buffers to the model, until `remove`."""

    def __init__(self, model: Any, optimizer: Any) -> None:
        self._model = unwrapped(model)
        self._optimizer = optimizer
        self._parameters = _checks.parameters(optimizer)
        self._names: List[List[str]] = []
        for number, parameter in enumerate(self._parameters):
            factors = _factors(torch.zeros_like(parameter, dtype=torch.float32))
            self._names.append([f"{SHARED_PREFIX}{number}_{axis}" for axis in range(len(factors))])
            for name, factor in zip(self._names[-1], factors):
                self._model.register_buffer(name, factor)

    def remove(self) -> None:
        for names in self._names:
            for name in names:
                self._model._buffers.pop(name, None)  # noqa: SLF001 (wrappers forward `delattr`)

    def begin_step(self, updates_before: int) -> None:
        """Gives the optimizer the state that the model has."""
        states: Dict[int, Any] = {}
        for number, (parameter, names) in enumerate(zip(self._parameters, self._names)):
            # The mean of the changes can round a factor that has decayed to below zero.
            rows, *columns = (self._model.get_buffer(name).clamp(min=0) for name in names)
            if updates_before and rows.any():
                second = (
                    torch.outer(rows, *columns) / rows.mean().clamp(min=_MEAN_MIN)
                    if columns
                    else rows
                )
                first = torch.zeros_like(parameter)
                step = torch.tensor(float(updates_before))
                states[number] = {
                    "step": step,
                    "exp_avg": first,
                    "exp_avg_sq": second.view(parameter.shape),
                }
        self._optimizer.load_state_dict({**self._optimizer.state_dict(), "state": states})

    def end_step(self) -> None:
        """Moves the state of the optimizer into the model."""
        for parameter, names in zip(self._parameters, self._names):
            state = self._optimizer.state.pop(parameter, None)
            for name, factor in zip(names, _factors(state["exp_avg_sq"].float()) if state else ()):
                self._model.get_buffer(name).copy_(factor)
