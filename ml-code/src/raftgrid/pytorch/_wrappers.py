"""What DistributedDataParallel needs, so that a step has the same bits in any process."""

from __future__ import annotations

from typing import Any

import torch


class _FixedBuckets:
    """The reducer of DDP, without the new buckets that it makes after its first iteration. The place
    of a value in its bucket decides the order in which the ranks are summed."""

    def __init__(self, reducer: Any) -> None:
        self._reducer = reducer

    def _rebuild_buckets(self) -> bool:
        return False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reducer, name)


def fix_buckets(model: Any, ranks: int) -> None:
    """The sum of two ranks has no order."""
    for module in model.modules() if ranks > 2 else ():
        if isinstance(module, torch.nn.parallel.DistributedDataParallel):
            module.reducer = _FixedBuckets(module.reducer)
