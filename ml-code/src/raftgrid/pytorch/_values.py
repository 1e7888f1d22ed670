"""`Run.state`, and how a restore reaches the script's other names for its values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

Bindings = dict[Any, Any]


class Values:
    """A script may keep another name for a value, as in `losses = run.state["losses"] = []`. A
    restore must then fill that list, and not replace it. But a value may also be a view of the
    model, which a restore must not overwrite.

    So a restore fills two kinds of objects: those of an earlier restore, and those that the script
    makes before a loop and never replaces. A new process runs that code again.
    """

    def __init__(self) -> None:
        self.items: Bindings = {}
        self._restored: Bindings = {}
        self._made_again: Bindings = {}
        self._seen: Bindings = {}
        """The items after the last code that a new process skips."""

    def begin_loop(self) -> Bindings:
        """Returns the argument for `end_iteration`."""
        new = {key: each for key, each in self.items.items() if each is not self._seen.get(key)}
        self._made_again = {**self._made_again, **new}
        return self._made_again

    def end_iteration(self, before_loop: Bindings) -> None:
        """A new process skips the code that has run since `begin_loop`."""
        self._made_again = before_loop
        self._seen = dict(self.items)

    def state_dict(self) -> dict[str, Any]:
        in_use = [key for key, each in self.items.items() if each is self._made_again.get(key)]
        return {"items": self.items, "made again": in_use}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        restored = dict(assign(self._restored, state["items"]))
        for key in state["made again"]:
            restored[key] = _fill(self.items.get(key), restored[key])
        _fill(self.items, restored)
        self._seen = restored


def assign(old: Any, new: Any) -> Any:
    """Returns the new value. It reuses the containers and arrays of the old one, at any depth."""
    if isinstance(old, dict) and isinstance(new, dict):
        new = {key: assign(old.get(key), value) for key, value in new.items()}
    elif isinstance(old, list) and isinstance(new, list):
        new = [*map(assign, old, new), *new[len(old) :]]
    return _fill(old, new)


def _fill(old: Any, new: Any) -> Any:
    """Returns `old` with the content of `new`, or else `new`."""
    if old is new:
        return old
    if isinstance(old, list) and isinstance(new, list):
        old[:] = new
    elif any(isinstance(old, kind) and isinstance(new, kind) for kind in (dict, set)):
        old.clear()
        old.update(new)
    elif not _is_same_kind_of_array(old, new):
        return new
    elif isinstance(old, torch.Tensor):
        old.copy_(new)
    else:
        np.copyto(old, new)
    return old


def _is_same_kind_of_array(old: Any, new: Any) -> bool:
    is_array = isinstance(old, (torch.Tensor, np.ndarray)) and type(old) is type(new)
    if not is_array or getattr(old, "requires_grad", False):
        return False
    return (old.shape, old.dtype) == (new.shape, new.dtype)
