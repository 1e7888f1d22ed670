"""What a run computes at one place, in about 1 KiB for each tensor.

A count sketch is linear and keeps lengths, so two of them give the distance of their tensors to about 10%.
Source: Charikar et al., "Finding Frequent Items in Data Streams", 2002.
"""

from __future__ import annotations

import hashlib
import math
import sys
from functools import lru_cache
from typing import Dict, NamedTuple, Sequence, Tuple

import numpy as np

PUSH = sys.maxsize
_BUCKETS = 128
_BLOCK_VALUES = 1 << 18


class Place(NamedTuple):
    """Places sort in the order of the first run."""

    round: int
    shard: int
    update: int
    """Counts the calls of `optimizer.step()` in a step, from 1. PUSH: the end of the step."""

    def __str__(self) -> str:
        if self == FIRST_MODEL:
            return "the first model"
        return f"round {self.round}, shard {self.shard}" + ("" if self.update == PUSH else f", update {self.update}")


FIRST_MODEL = Place(-1, 0, 0)


class Summary(NamedTuple):
    """Of one tensor."""

    sha256: bytes
    norm: float
    sketch: np.ndarray


class Record(NamedTuple):
    tensors: Dict[str, Summary]
    rest: object = None
    """What else must be equal."""

    def equals(self, other: Record) -> bool:
        return self.rest == other.rest and not self.distances(other)

    def distances(self, other: Record) -> Dict[str, float]:
        """Returns the relative L2 distance of each tensor that differs."""
        pairs = self._pairs(other).items()
        return {name: _distance([(own, theirs)]) for name, (own, theirs) in pairs if own.sha256 != theirs.sha256}

    def distance(self, other: Record) -> float:
        """Returns the relative L2 distance of all tensors together."""
        return _distance(list(self._pairs(other).values()))

    def _pairs(self, other: Record) -> Dict[str, Tuple[Summary, Summary]]:
        absent = Summary(b"", 0.0, np.zeros(_BUCKETS))
        names = {**self.tensors, **other.tensors}
        return {name: (self.tensors.get(name, absent), other.tensors.get(name, absent)) for name in names}


def summary(array: np.ndarray) -> Summary:
    flat, sketch, squares = np.ravel(array), np.zeros(_BUCKETS), 0.0
    with np.errstate(all="ignore"):
        for number, start in enumerate(range(0, flat.size, _BLOCK_VALUES)):
            block = flat[start : start + _BLOCK_VALUES]
            signed = np.zeros(block.size + -block.size % _BUCKETS)
            signed[: block.size] = block * _signs()[number % _BLOCK_VALUES :][: block.size]
            sketch += signed.reshape(-1, _BUCKETS).sum(axis=0)
            squares += float(signed @ signed)
    return Summary(hashlib.sha256(flat.data).digest(), math.sqrt(squares), sketch)


@lru_cache(maxsize=1)
def _signs() -> np.ndarray:
    return np.random.default_rng(0).choice(np.array([-1, 1], np.float32), 2 * _BLOCK_VALUES)


def _distance(pairs: Sequence[Tuple[Summary, Summary]]) -> float:
    """Divides by the larger norm. Values that aren't finite are infinitely far away."""
    with np.errstate(all="ignore"):
        apart = math.hypot(*(float(np.linalg.norm(own.sketch - theirs.sketch)) for own, theirs in pairs))
    norm = max(math.hypot(*(own.norm for own, _ in pairs)), math.hypot(*(theirs.norm for _, theirs in pairs)))
    if not math.isfinite(apart + norm):
        return math.inf
    return apart / norm if norm else 0.0
