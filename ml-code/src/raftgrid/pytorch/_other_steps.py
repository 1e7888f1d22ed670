"""Notices a script that trains another model than the one that it has given to the job."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook


class OtherSteps:
    """Watches all optimizers of the process.

    tensors: returns those of the job's model.
    """

    def __init__(self, tensors: Callable[[], Iterable[torch.Tensor]]) -> None:
        self._tensors = tensors
        self._optimizers: set[Any] = set()
        self._hook = register_optimizer_step_post_hook(self._note)

    def _note(self, optimizer: Any, *_: Any) -> None:
        self._optimizers.add(optimizer)

    def stop(self) -> bool:
        """Returns whether one has made a step without any tensor of the job's model."""
        self._hook.remove()
        own = set(self._tensors())
        return any(
            all(own.isdisjoint(group["params"]) for group in optimizer.param_groups)
            for optimizer in self._optimizers
        )
