"""Lets `gridctl train --seed` reach the random numbers of a plain loop.

It is mixed with the script's own seeds. So generators that are equal in all shards or ranks stay
equal, and different ones stay different.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch
from torch.utils.data.distributed import DistributedSampler

from . import _generators
from ._adoption import checksum


class JobSeed:
    """The seed 0 is the default, and changes nothing."""

    def __init__(self, seed: int) -> None:
        # The script may have taken it from `job.seed`.
        self._seed = 0 if seed == torch.initial_seed() else seed
        self._mixed: set[int] = set()

    def apply_to_loop(self, declared: Mapping[str, Any]) -> None:
        """Call it once, before the first loop."""
        if self._seed:
            states = _generators.capture(declared)
            _generators.restore({name: self._mix(it) for name, it in states.items()}, declared)

    def apply_to_loader(self, loader: Any) -> None:
        """Call it before each pass, because a script may seed its loader for each epoch."""
        if not self._seed:
            return
        for generator in _generators.of_loader(loader).values():
            is_torch = isinstance(generator, torch.Generator)
            if is_torch and generator.initial_seed() not in self._mixed:
                generator.manual_seed(self._mix(generator.initial_seed()))
        sampler = getattr(_generators.unwrapped(loader), "sampler", None)
        if isinstance(sampler, DistributedSampler) and sampler.seed not in self._mixed:
            sampler.seed = self._mix(sampler.seed)

    def _mix(self, own: Any) -> int:
        mixed = checksum([self._seed, own])
        self._mixed.add(mixed)
        return mixed
