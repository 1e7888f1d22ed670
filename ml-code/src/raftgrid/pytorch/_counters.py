"""The numbers that a loop changes with each update: learning rates, the steps of schedulers, and
counters in `Run.state`. A trainer that skips batches takes them from one that hasn't."""

from __future__ import annotations

import json
import numbers
import zlib
from collections.abc import Iterator, Mapping
from typing import Any

import torch

from .._common.limits import COUNTERS_BYTES_MAX
from ._declared import Declared

Numbers = dict[str, Any]
"""By a checksum of their paths."""
_STATE = "run.state"


class Counters:
    def __init__(self, declared: Declared) -> None:
        self._declared = declared
        self._marked: Numbers = {}
        self._changed: Numbers = {}

    def mark(self) -> None:
        """Call it at the start of a step."""
        self._marked = self._read()
        self._changed = {}

    def observe(self) -> None:
        """Call it after each batch. A cyclic number may be back at its mark when the step ends."""
        self._changed = {
            key: value
            for key, value in self._read().items()
            if key in self._changed or self._marked.get(key) != value
        }

    def changed(self) -> Numbers | None:
        """Returns those that the step has changed, or None if they don't fit into a message."""
        self.observe()
        return self._changed if len(json.dumps(self._changed)) <= COUNTERS_BYTES_MAX else None

    def starts(self) -> int:
        """Returns a checksum of the marks of the whole numbers that the step has changed. Those
        that began at 0 don't count, because only some shards may change them."""
        marks = {key: self._marked.get(key) for key in sorted(self._changed)}
        offsets = {key: mark for key, mark in marks.items() if type(mark) is int and mark != 0}
        return zlib.crc32(json.dumps(offsets).encode())

    def load(self, new: Mapping[str, Any]) -> None:
        for name, tree in self._trees().items():
            has_changed = False
            for key, parent, item in list(_leaves(tree, name)):
                if key in new and new[key] != _plain(parent[item]):
                    _assign(parent, item, new[key])
                    has_changed = True
            if has_changed and name in self._declared.schedulers:
                self._declared.schedulers[name].load_state_dict(tree)

    def _read(self) -> Numbers:
        leaves = (leaf for name, tree in self._trees().items() for leaf in _leaves(tree, name))
        return {key: _plain(parent[item]) for key, parent, item in leaves}

    def _trees(self) -> dict[str, Any]:
        declared = self._declared
        return {
            **{name: each.state_dict() for name, each in declared.schedulers.items()},
            _STATE: declared.values.items,
            "param groups": [optimizer.param_groups for optimizer in declared.optimizers],
        }


def _leaves(tree: Any, path: str) -> Iterator[tuple[str, Any, Any]]:
    """Yields the key of each number or tuple of numbers, its container, and its index there."""
    is_history = isinstance(tree, list) and path.startswith(_STATE)
    if is_history or not isinstance(tree, (dict, list)):
        return
    for item, value in tree.items() if isinstance(tree, dict) else enumerate(tree):
        own_path = f"{path}/{item}"
        if _is_numeric(value):
            yield f"{zlib.crc32(own_path.encode()):x}", tree, item
        else:
            yield from _leaves(value, own_path)


def _is_numeric(value: Any) -> bool:
    if type(value) is tuple:  # such as the betas of Adam, which OneCycleLR changes
        return all(isinstance(each, numbers.Real) for each in value)
    if type(value) is torch.Tensor:
        return value.ndim == 0 and not value.requires_grad and not value.is_complex()
    return isinstance(value, numbers.Real)


def _plain(value: Any) -> Any:
    if isinstance(value, tuple):
        return list(map(_plain, value))
    return value.item() if hasattr(value, "item") else value


def _assign(parent: Any, item: Any, value: Any) -> None:
    if isinstance(parent[item], torch.Tensor):
        parent[item].fill_(value)
    else:
        parent[item] = tuple(value) if isinstance(value, list) else value
