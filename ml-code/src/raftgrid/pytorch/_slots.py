"""Finds the places in which a loop keeps values: its variables, and the attributes of their
objects.

It looks into modules, optimizers, objects with a `state_dict`, and instances of the script's own
classes. It leaves other objects of libraries alone, such as files and loggers.
"""

from __future__ import annotations

import argparse
import operator
import random
import sys
import sysconfig
import types
from functools import lru_cache, partial
from typing import Any, Callable, Dict, Iterable, List, NamedTuple, Optional, Set, Tuple

import numpy as np
import torch
from torch.utils import data

from .._common.limits import COMPARED_ITEMS_MAX, VARIABLE_DEPTH_MAX
from . import _values

TENSORS = ":tensors"
"""Ends the path of the slot with the tensors of a module."""
GENERATORS = (random.Random, np.random.Generator, np.random.RandomState, torch.Generator)
_DATA = (data.DataLoader, data.Dataset, data.Sampler)


class Slot(NamedTuple):
    """A place with a plain value, or the tensors of a module."""

    value: Any
    mark: Any
    """See `_values.mark`."""
    assign: Callable[[Any], None]


class Slots:
    """The slots below some variables, by their paths, such as `main/stopper.best`."""

    def __init__(self, model: Any, kept: Iterable[Any]) -> None:
        self.found: Dict[str, Slot] = {}
        self.owners: Dict[str, Callable[[str, Any], None]] = {}
        """For each object: what gives it an attribute that it doesn't have yet."""
        self.modules: Dict[str, Any] = {}
        """Modules that aren't a part of the model."""
        self.of_shard: Dict[str, Any] = {}
        """Optimizers and gradient scalers."""
        self.schedulers: Dict[str, Any] = {}
        self.objects: Dict[str, Any] = {}
        """Containers that aren't plain, and the other objects that were searched."""
        self.views: Set[str] = set()
        """Variables with the `state_dict` of the model, without a copy."""
        self.generators: List[Any] = []
        self._kept = {id(each) for each in kept}
        self._seen: Set[int] = set()
        self._borrowed: Set[int] = set()
        self._add_module("model", model, is_model=True)
        self._of_model = set(self._borrowed)

    def add(self, path: str, value: Any, assign: Callable[[Any], None], depth: int = 0) -> None:
        """Adds a variable. An object gets the path under which it is found first."""
        if (mark := _values.mark(value, self._borrowed)) is not None:
            self.found[path] = Slot(value, mark, assign)
            return
        if id(value) in self._seen or depth == VARIABLE_DEPTH_MAX:
            return
        self.objects[path] = value
        if isinstance(value, _DATA):
            self._add_settings(f"{path}.dataset", getattr(value, "dataset", value))
            return
        if isinstance(value, torch.nn.Module):
            self._add_module(path, value, is_model=False)
            return
        self._seen.add(id(value))
        if isinstance(value, GENERATORS):
            self.generators.append(value)
        elif isinstance(value, torch.amp.GradScaler):
            self.of_shard.update({path: value} if value.is_enabled() else {})
        elif isinstance(value, torch.optim.Optimizer):
            self._add_optimizer(path, value, depth)
        elif isinstance(value, (dict, list)) and len(value) <= COMPARED_ITEMS_MAX:
            first = next(iter(value.values())) if isinstance(value, dict) and value else None
            if (
                type(first) is torch.Tensor
                and _values.is_dense(first)
                and _values.address(first) in self._of_model
            ):
                self.views.add(path)
            items = value.items() if isinstance(value, dict) else enumerate(value)
            self._add_all(path, items, partial(operator.setitem, value), depth)
        elif isinstance(value, tuple):
            objects = [
                (at, item)
                for at, item in enumerate(value[:COMPARED_ITEMS_MAX])
                if _values.mark(item) is None
            ]
            self._add_all(path, objects, _ignore, depth)
        elif id(value) in self._kept or _has_state(value.__class__):
            if hasattr(value, "optimizer") and hasattr(
                value, "step"
            ):  # they have no common base class
                self.schedulers[path] = value
            attributes = getattr(value, "__dict__", {})
            self._add_all(path, with_defaults(value).items(), attributes.__setitem__, depth)
        else:
            del self.objects[path]

    def _add_settings(self, path: str, owner: Any) -> None:
        """Adds the public attributes of a layer or a dataset that are scalars, or tensors of a
        layer."""
        if id(owner) in self._seen or isinstance(owner, (data.IterableDataset, data.Sampler)):
            return
        self._seen.add(id(owner))
        attributes = getattr(owner, "__dict__", {})
        is_layer = isinstance(owner, torch.nn.Module)
        self.owners[path] = attributes.__setitem__
        for key, value in attributes.items():
            is_setting = type(value) in _values.SCALARS or (
                is_layer and type(value) is torch.Tensor and value.grad_fn is None
            )
            if (
                is_setting
                and key[0] != "_"
                and (mark := _values.mark(value, self._borrowed)) is not None
            ):
                self.found[f"{path}.{key}"] = Slot(
                    value, mark, partial(attributes.__setitem__, key)
                )

    def _add_all(
        self, path: str, items: Iterable[Tuple[Any, Any]], put: Callable[..., None], depth: int
    ) -> None:
        self.owners[path] = put
        for key, item in list(items):
            if isinstance(key, (str, int)):
                self.add(f"{path}.{key}", item, partial(put, key), depth + 1)

    def _add_optimizer(self, path: str, optimizer: Any, depth: int) -> None:
        if (inner := unwrapped(optimizer)) is not optimizer:
            self.add(f"{path}.optimizer", inner, _ignore, depth)
            self.add(f"{path}.scaler", getattr(optimizer, "scaler", None), _ignore, depth)
            return
        self.of_shard[path] = optimizer
        for number, group in enumerate(optimizer.param_groups):
            self._seen.add(id(group))
            settings = [
                (key, value) for key, value in group.items() if key not in ("params", "param_names")
            ]
            self._add_all(f"{path}.{number}", settings, group.__setitem__, depth)

    def _add_module(self, path: str, module: Any, is_model: bool) -> None:
        """Adds settings such as `training` and `p`, and which parameters are frozen. The job has
        the tensors of the model."""
        parameters = [each for each in module.parameters() if id(each) not in self._seen]
        tensors = {
            name: tensor
            for name, tensor in (*module.named_parameters(), *module.named_buffers())
            if id(tensor) not in self._seen and _values.is_dense(tensor)
        }
        self._seen.update(map(id, (*parameters, *tensors.values())))
        self._borrowed.update(map(_values.address, tensors.values()))
        for name, layer in module.named_modules(prefix=path):
            self._add_settings(name, layer)
        if parameters:
            flags = "".join("01"[each.requires_grad] for each in parameters)
            self.found[f"{path}:requires_grad"] = Slot(
                flags, _values.mark(flags), partial(_set_flags, parameters)
            )
        if tensors and not is_model:
            self.modules[path] = module
            marks = [_values.tensor_mark(tensor) for tensor in tensors.values()]
            self.found[path + TENSORS] = Slot(tensors, marks, partial(_copy, tensors))

    def setter(self, path: str) -> Optional[Callable[[Any], None]]:
        """Returns None if this process lacks the object that the path leads into."""
        if path in self.found:
            return self.found[path].assign
        owner, _, key = path.rpartition(".")
        return partial(self.owners[owner], key) if owner in self.owners and ":" not in key else None


def with_defaults(owner: Any) -> Dict[str, Any]:
    """Returns the attributes of an object. A counter may begin as an attribute of its class."""
    of_classes = {
        name: value for kind in reversed(type(owner).__mro__) for name, value in vars(kind).items()
    }
    defaults = {
        name: it
        for name, it in of_classes.items()
        if type(it) in _values.SCALARS and name[:2] != "__"
    }
    return {**defaults, **dict(getattr(owner, "__dict__", {}).items())}


def unwrapped(optimizer: Any) -> Any:
    """Returns the optimizer inside a wrapper that shares its groups, such as that of Accelerate."""
    inner = vars(optimizer).get("optimizer")
    is_wrapper = isinstance(inner, torch.optim.Optimizer) and inner.state is optimizer.state
    return unwrapped(inner) if is_wrapper else optimizer


@lru_cache(maxsize=None)
def _has_state(kind: type) -> bool:
    module = kind.__module__ or ""
    if module.split(".")[0] == "raftgrid":
        return False
    if hasattr(kind, "state_dict") or kind in (argparse.Namespace, types.SimpleNamespace):
        return True
    file = getattr(sys.modules.get(module), "__file__", None)
    if file is None:
        return module == "__main__" or module not in sys.modules
    return not file.startswith(sysconfig.get_path("stdlib")) and "-packages" not in file


def _ignore(*_: Any) -> None:
    return None


def _set_flags(parameters: List[Any], flags: str) -> None:
    for parameter, flag in zip(parameters, flags):
        parameter.requires_grad_(flag == "1")


def _copy(tensors: Dict[str, Any], values: Dict[str, Any]) -> None:
    for name, value in values.items():
        tensors[name].detach().copy_(value)
