"""The states of random generators."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator, Mapping
from typing import Any, TypeVar

import numpy as np
import torch

from .._tensors import gpu_copies

T = TypeVar("T")
States = dict[str, Any]
"""By the names of their generators. A whole number is a seed."""
LOADERS = "generators of loaders"
"""The name under which a loop declares `OfLoaders`."""
KINDS = (torch.Generator, np.random.Generator, np.random.RandomState, random.Random)


def capture(own: Mapping[str, Any]) -> States:
    """Returns the states of the global generators, and of those in `own`."""
    states = _capture_on_host(own)
    kind = gpu_copies.gpu_kind()
    gpu = torch.get_device_module(kind) if kind else None
    # Reading a state would start a GPU that the script doesn't use.
    if gpu is not None and (not hasattr(gpu, "is_initialized") or gpu.is_initialized()):
        states[f"global {kind}"] = gpu.get_rng_state()
        for index in _other_gpus(gpu):
            states[f"global {kind}:{index}"] = gpu.get_rng_state(index)
    return states


def restore(states: States, own: Mapping[str, Any]) -> None:
    """Undoes `capture`. A shard may have moved to a machine with another kind of GPU, or none."""
    _restore_on_host(states, own)
    kind = gpu_copies.gpu_kind()
    if f"global {kind}" not in states:
        return
    gpu = torch.get_device_module(kind)
    current = states[f"global {kind}"]
    if isinstance(current, int):
        gpu.manual_seed(current)
    else:
        gpu.set_rng_state(current)
    for index in _other_gpus(gpu):
        other = states.get(f"global {kind}:{index}")
        if isinstance(other, int):
            with gpu.device(index):
                gpu.manual_seed(other)
        elif other is not None:
            gpu.set_rng_state(other, index)


def _other_gpus(gpu: Any) -> list[int]:
    """A model may be on any card, and on several, without `set_device`."""
    if not hasattr(gpu, "get_rng_state_all"):
        return []
    return [index for index in range(gpu.device_count()) if index != gpu.current_device()]


def _capture_on_host(own: Mapping[str, Any]) -> States:
    return {name: state_of(generator) for name, generator in _with_globals(own).items()}


def _restore_on_host(states: States, own: Mapping[str, Any]) -> None:
    for name, generator in _with_globals(own).items():
        if name in states:
            _set(generator, states[name])


def with_own_numbers(items: Iterator[T], seed: int) -> Iterator[T]:
    """Computes each item with global generators that follow only from the seed. The script's own
    numbers stay as they are."""
    inner: States = dict.fromkeys(_with_globals({}), seed % 2**32)
    while True:
        outer = _capture_on_host({})
        _restore_on_host(inner, {})
        try:
            found = list(itertools.islice(items, 1))
            inner = _capture_on_host({})
        finally:
            _restore_on_host(outer, {})
        if not found:
            return
        yield found[0]


def unwrapped(loader: Any) -> Any:
    """Returns the loader inside of a progress bar of tqdm."""
    return getattr(loader, "iterable", loader)


def of_loader(loader: Any, path: str = "loader") -> dict[str, Any]:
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
        self._attached: dict[str, Any] = {}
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


def _with_globals(own: Mapping[str, Any]) -> dict[str, Any]:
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
