"""A folder in the place of a cluster, for a job with pinned shards on one machine."""

from __future__ import annotations

import contextlib
import os
import pickle
import tempfile
from pathlib import Path
from typing import Any, NamedTuple

from .backend import GradientInfo

SETTINGS = "settings"
"""A `JobInfo`."""
ENDED = "ended"
"""Exists once a script has ended."""
REFUSAL = "refusal"
MISMATCH = "mismatch"
"""Names the first replay that differed."""
NONDETERMINISTIC = "nondeterministic"


class Contribution(NamedTuple):
    digest: bytes
    info: GradientInfo


class JobFolder:
    """Values that several processes share. Each is written once, and the first writer wins. The
    parts of a key are a name and some numbers."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def put(self, value: Any, *key: object) -> None:
        with tempfile.NamedTemporaryFile(dir=self.path) as file:
            pickle.dump(value, file)
            file.flush()
            with contextlib.suppress(FileExistsError):
                os.link(file.name, self._path_of(*key))

    def get(self, *key: object) -> Any:
        """Returns None if the key has no value."""
        try:
            return pickle.loads(self._path_of(*key).read_bytes())
        except FileNotFoundError:
            return None

    def delete(self, *key: object) -> None:
        self._path_of(*key).unlink(missing_ok=True)

    def contribution(self, round: int, shard: int) -> Contribution | None:
        return self.get("contribution", round, shard)

    def contributions(self, round: int) -> list[Contribution]:
        """Returns those of all shards, or none if one is missing."""
        shards = range(self.get(SETTINGS).num_shards)
        found = [each for shard in shards if (each := self.contribution(round, shard))]
        return found if len(found) == len(shards) else []

    def _path_of(self, *key: object) -> Path:
        return self.path / "-".join(map(str, key))
