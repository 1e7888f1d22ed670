"""Lets the unchanged `for batch in loader` of a script take the batches of its shard."""

from __future__ import annotations

import sys
from typing import Any, Callable, Dict, Iterator, Optional

from torch.utils.data import DataLoader


class LoaderHook:
    """Replaces `__iter__` and `__len__` of the loaders of PyTorch, Accelerate and torchdata until
    `remove`.

    iterate: returns the batches of a training loader, and None for other loaders. So does `length`.
    """

    def __init__(
        self,
        iterate: Callable[[Any], Optional[Iterator[Any]]],
        length: Callable[[Any], Optional[int]],
    ) -> None:
        others = [
            getattr(sys.modules.get(module), name, None)
            for module, name in [
                ("accelerate.data_loader", "DataLoaderShard"),
                ("accelerate.data_loader", "DataLoaderDispatcher"),
                ("torchdata.stateful_dataloader", "StatefulDataLoader"),
            ]
        ]
        self._originals: Dict[Any, Dict[str, Any]] = {
            kind: {name: getattr(kind, name) for name in ("__iter__", "__len__")}
            for kind in (DataLoader, *filter(None, others))
        }
        for kind, originals in self._originals.items():
            kind.__iter__ = _hooked(iterate, originals["__iter__"])
            kind.__len__ = _hooked(length, originals["__len__"])

    def remove(self) -> None:
        for kind, originals in self._originals.items():
            for name, original in originals.items():
                setattr(kind, name, original)


def _hooked(hook: Callable[[Any], Any], original: Any) -> Any:
    def method(loader: Any) -> Any:
        found = hook(loader)
        return original(loader) if found is None else found

    return method
