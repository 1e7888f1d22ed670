"""The objects that a script declares as its state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch

from ..errors import ScriptRefused
from . import _generators, _settings
from ._values import Values, assign


class Declared:
    """Modules and parameters are averaged. All else belongs to the shard."""

    def __init__(self) -> None:
        self.modules: dict[str, Any] = {}
        self.tensors: list[Any] = []
        self.optimizers: list[Any] = []
        self.generators: dict[str, Any] = {}
        self.first_generators: _generators.States = {}
        """Their states when they were declared."""
        self.schedulers: dict[str, Any] = {}
        """And the script's other objects with a state, except optimizers."""
        self.values = Values()
        self._stateful: dict[str, Any] = {}
        self._settings: dict[str, _settings.Settings] = {}

    @property
    def optimizer_names(self) -> list[str]:
        return list(self._settings)

    def add(self, name: str, value: Any) -> None:
        """Ignores None. Raises ScriptRefused for an object whose state it can't get."""
        if isinstance(value, torch.nn.Module):
            self.modules[name] = value
        elif isinstance(value, torch.Tensor) and value.is_floating_point():
            self.tensors.append(value)
        elif isinstance(value, _generators.KINDS):
            self.generators[name] = value
            self.first_generators[name] = _generators.state_of(value)
        elif hasattr(value, "state_dict") and hasattr(value, "load_state_dict"):
            self._stateful[name] = value
            if isinstance(value, torch.optim.Optimizer):
                self.optimizers.append(value)
                self._settings[name] = _settings.of_optimizer(value)
            elif name != _generators.LOADERS:
                self.schedulers[name] = value
        elif isinstance(value, (list, tuple)) and value:
            for number, item in enumerate(value):
                self.add(f"{name}_{number}", item)
        elif value is not None:
            raise ScriptRefused(
                f"`{name}` is no option of raftgrid, and a {type(value).__name__} has no state to "
                "store: give it state_dict and load_state_dict, or keep it in run.state"
            )

    def add_later(self, name: str, value: Any) -> None:
        """Like `add`, when the job has its model already."""
        before = set(self.as_one_module().state_dict())
        self.add(name, value)
        if set(self.as_one_module().state_dict()) != before:
            raise ScriptRefused(f"`{name}` has tensors to average: pass them to Run itself")

    def has_scheduler(self) -> bool:
        """Returns whether an object has the state of one of PyTorch's, perhaps as a wrapper."""
        return any(_has_key(each.state_dict(), "last_epoch") for each in self.schedulers.values())

    def as_one_module(self) -> Any:
        """Returns all that is averaged. A single module keeps the names of its tensors."""
        joined = torch.nn.ModuleDict(self.modules)
        known = set(joined.parameters())
        groups = [group for optimizer in self.optimizers for group in optimizer.param_groups]
        optimized = [tensor for group in groups for tensor in group["params"]]
        loose = [each for each in dict.fromkeys(self.tensors + optimized) if each not in known]
        if loose:
            joined["tensors"] = torch.nn.ParameterList(loose)
        if not joined:
            raise ScriptRefused("there is nothing to train: pass the model as the first argument")
        return next(iter(joined.values())) if len(joined) == 1 else joined

    def state_dict(self) -> dict[str, Any]:
        """Raises ScriptRefused if a new process couldn't load it."""
        for name, groups in self._settings.items():
            if len(self._stateful[name].param_groups) != len(groups):
                raise ScriptRefused(
                    "an optimizer has got another group of parameters: give it all groups before "
                    "Run, and pass the frozen layers as trained_later"
                )
        objects = {name: each.state_dict() for name, each in self._stateful.items()}
        return {"objects": objects, "values": self.values.state_dict(), "settings": self._settings}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """An object that a changed script has added keeps its state."""
        for name, each in self._stateful.items():
            if name in state["objects"]:
                each.load_state_dict(_in_place(each, state["objects"][name]))
        for name, new in self._settings.items():
            old = state["settings"].get(name, new)
            _settings.apply_changes(self._stateful[name], old, new, self._stateful.values())
        self.values.load_state_dict(state["values"])


def _in_place(declared: Any, stored: Any) -> Any:
    """Returns the state to load. An optimizer keeps its tensors, because a CUDA graph has their
    addresses."""
    if not isinstance(declared, torch.optim.Optimizer) or "state" not in stored:
        return stored
    return {**stored, "state": assign(declared.state_dict()["state"], stored["state"])}


def _has_key(state: Any, key: str) -> bool:
    if isinstance(state, Mapping):
        return key in state or _has_key(list(state.values()), key)
    return isinstance(state, (list, tuple)) and any(_has_key(each, key) for each in state)
