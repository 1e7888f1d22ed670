"""The states of random generators."""

from __future__ import annotations

import random
from typing import Any, Dict, Mapping

import numpy as np
import torch

from .._tensors import gpu_copies

States = Dict[str, Any]
"""By the names of their generators. A whole number is a seed."""
LOADERS = "generators of loaders"
"""The name under which a loop declares `OfLoaders`."""
KINDS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)


def capture(own: Mapping[str, Any]) -> States:
    """Returns the states of the global generators, and of those in `own`."""
    states = {name: state_of(generator) for name, generator in _with_globals(own).items()}
    if kind := gpu_copies.gpu_kind():
        gpu = torch.get_device_module(kind)
        # Reading the state would start a GPU that the script doesn't use.
        is_used = not hasattr(gpu, "is_initialized") or gpu.is_initialized()
        if is_used:
            states[f"global {kind}"] = gpu.get_rng_state()
    return states


def restore(states: States, own: Mapping[str, Any]) -> None:
    """Undoes `capture`. A shard may have moved to a machine with another kind of GPU, or none."""
    for name, generator in _with_globals(own).items():
        if name in states:
            _set(generator, states[name])
    kind = gpu_copies.gpu_kind()
    state = states.get(f"global {kind}")
    if isinstance(state, int):
        torch.get_device_module(kind).manual_seed(state)
    elif state is not None:
        torch.get_device_module(kind).set_rng_state(state)


def unwrapped(loader: Any) -> Any:
    """Returns the loader inside of a progress bar of tqdm."""
    return getattr(loader, "iterable", loader)


def of_loader(loader: Any, path: str = "loader") -> Dict[str, Any]:
    """Returns the generators that a DataLoader and its samplers were given."""
    loader = unwrapped(loader)
    generator = getattr(loader, "generator", None)
    found = {path: generator} if isinstance(generator, KINDS) else {}
    for name in ("sampler", "batch_sampler"):
        sampler = getattr(loader, name, None)
        if sampler is not None and sampler is not loader:
            found.update(of_loader(sampler, f"{path}.{name}"))
    return found


class OfLoaders:
    """The generators of loaders, which go on from one epoch to the next. A new process meets a
    loader only after it has loaded its state."""

    def __init__(self) -> None:
        self._attached: Dict[str, Any] = {}
        self._pending: States = {}

    def attach(self, number: int, loader: Any) -> None:
        """Call it before each pass. `number` tells the loaders of an epoch apart."""
        for name, generator in of_loader(loader, f"loader {number}").items():
            seed, state = self._pending.pop(name, (None, None))
            # A script may instead seed its generator for each epoch.
            if state is not None and name not in self._attached and seed == _seed_of(generator):
                _set(generator, state)
            self._attached[name] = generator

    def state_dict(self) -> States:
        own = {name: (_seed_of(each), state_of(each)) for name, each in self._attached.items()}
        return {**self._pending, **own}

    def load_state_dict(self, states: States) -> None:
        self._pending = dict(states)


def _seed_of(generator: Any) -> Any:
    return generator.initial_seed() if isinstance(generator, torch.Generator) else None


def _with_globals(own: Mapping[str, Any]) -> Dict[str, Any]:
    return {
        "global random": random,
        "global numpy": np.random,
        "global torch": torch.default_generator,
        **own,
    }


def state_of(generator: Any) -> Any:
    if isinstance(generator, np.random.Generator):
        return generator.bit_generator.state
    return generator.getstate() if hasattr(generator, "getstate") else generator.get_state()


def _set(generator: Any, state: Any) -> None:
    if isinstance(state, int):
        _seed(generator, state)
    elif isinstance(generator, np.random.Generator):
        generator.bit_generator.state = state
    elif hasattr(generator, "setstate"):
        generator.setstate(state)
    else:
        generator.set_state(state)


def _seed(generator: Any, seed: int) -> None:
    if isinstance(generator, np.random.Generator):
        generator.bit_generator.state = type(generator.bit_generator)(seed).state
    elif isinstance(generator, torch.Generator):
        generator.manual_seed(seed)
    else:
        generator.seed(seed)
