"""Makes the random numbers of PyTorch's loaders depend only on the generators of this process."""

from __future__ import annotations

import sys

_NEVER = property(lambda _loader: False, lambda _loader, _value: None)


def end_workers_with_each_pass() -> None:
    """Turns `persistent_workers` off in all loaders, also in those of evaluations. No state has the
    generators of such workers. New ones get their seeds from this process.

    It does nothing if the script hasn't imported PyTorch.
    """
    data = sys.modules.get("torch.utils.data")
    if data is not None:
        data.DataLoader.persistent_workers = _NEVER
