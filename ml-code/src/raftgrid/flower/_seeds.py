"""Seeds the global generators, also those of a PyTorch that the app imports later.

Many apps build their model while they are imported. Importing PyTorch for every app would take
seconds.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from typing import Any

from ..seeds import Seed, new_secret, seed_generators, seed_torch


class Seeder:
    """Also a finder for `sys.meta_path`."""

    def __init__(self) -> None:
        self._seed: Seed = new_secret()
        sys.meta_path.insert(0, self)

    def seed(self, seed: Seed) -> None:
        self._seed = seed
        seed_generators(seed)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        spec = PathFinder.find_spec(name) if name == "torch" else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_seed(module: Any) -> None:
            execute(module)
            seed_torch(module, self._seed)

        spec.loader.exec_module = execute_and_seed  # type: ignore[method-assign]
        return spec
