"""`raftgrid.DiLoCo`, which is both an optimizer and a block around a PyTorch loop."""

from __future__ import annotations

from typing import Any

from . import optimizer


class DiLoCo(optimizer.DiLoCo):
    """`DiLoCo(lr=1.0, momentum=0.5)` is the outer optimizer `raftgrid.optimizer.DiLoCo`.

    `DiLoCo(model, optimizer, every=500)` returns a `raftgrid.pytorch.LocalSteps` instead: the block
    around a PyTorch loop, which uses this outer optimizer.
    """

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        if "model" not in kwargs and not (args and hasattr(args[0], "state_dict")):
            return super().__new__(cls)
        from .pytorch import LocalSteps  # PyTorch is optional

        return LocalSteps(*args, **kwargs)

    def __eq__(self, other: object) -> bool:
        # A dataclass equals only instances of the same class.
        return isinstance(other, optimizer.DiLoCo) and vars(self) == vars(other)

    __hash__ = optimizer.DiLoCo.__hash__
