"""Notices when a script uses its model after it has left a loop early.

A loop can't sync when it is left, because Python ends a generator in the same way for `break` and
for an exception. A crash must end no round: the next process wouldn't end it there. So the sync
waits until the script goes on with its model.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import torch


class FirstUse:
    """Gives tensors a subclass until PyTorch gets one of them, as lazy modules do.

    on_use: runs before that operation. If it returns False, the next one calls it again.
    """

    def __init__(self, tensors: Iterable[torch.Tensor], on_use: Callable[[], bool]) -> None:
        self._tensors = [(each, type(each)) for each in dict.fromkeys(tensors)]
        self._subclasses = {kind: self._subclass(kind) for kind in dict(self._tensors).values()}
        self._on_use = on_use
        self._owner = _this_thread()
        self._watch()

    def cancel(self) -> None:
        for tensor, kind in self._tensors:
            tensor.__class__ = kind

    def _watch(self) -> None:
        for tensor, kind in self._tensors:
            tensor.__class__ = self._subclasses[kind]

    def _subclass(self, kind: type) -> type:
        def intercept(
            _class: type,
            function: Callable[..., Any],
            _types: Any,
            args: Sequence[Any] = (),
            kwargs: dict[str, Any] | None = None,
        ) -> Any:
            return self._call(lambda: function(*args, **(kwargs or {})))

        def deep_copy(tensor: torch.Tensor, memo: Any) -> Any:
            """Otherwise the copy would have the subclass."""
            return self._call(lambda: tensor.__deepcopy__(memo))

        members = {
            "__slots__": (),
            "__torch_function__": classmethod(torch.compiler.disable(intercept)),
            "__deepcopy__": deep_copy,
        }
        return type(kind.__name__, (kind,), members)

    def _call(self, operation: Callable[[], Any]) -> Any:
        self.cancel()
        if _this_thread() == self._owner and self._on_use():
            return operation()
        try:
            return operation()
        finally:
            self._watch()


def _this_thread() -> object:
    return os.getpid(), threading.get_ident()
