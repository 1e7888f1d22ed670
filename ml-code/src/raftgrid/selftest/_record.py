"""What a run computes at one place, in less than 1 KiB for each tensor."""

from __future__ import annotations

import hashlib
import math
import sys
from typing import Dict, NamedTuple, Sequence, Tuple

import numpy as np

from .._tensors import sketch

PUSH = sys.maxsize


class Place(NamedTuple):
    """Places sort in the order of the first run."""

    round: int
    shard: int
    update: int
    """Counts the calls of `optimizer.step()` in a step, from 1. PUSH: the end of the step."""

    def __str__(self) -> str:
        if self == FIRST_MODEL:
            return "the first model"
        return f"round {self.round}, shard {self.shard}" + (
            "" if self.update == PUSH else f", update {self.update}"
        )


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
        return {
            name: _distance([(own, theirs)])
            for name, (own, theirs) in pairs
            if own.sha256 != theirs.sha256
        }

    def distance(self, other: Record) -> float:
        """Returns the relative L2 distance of all tensors together."""
        return _distance(list(self._pairs(other).values()))

    def _pairs(self, other: Record) -> Dict[str, Tuple[Summary, Summary]]:
        absent = Summary(b"", 0.0, np.zeros(sketch.BUCKETS))
        names = {**self.tensors, **other.tensors}
        return {
            name: (self.tensors.get(name, absent), other.tensors.get(name, absent))
            for name in names
        }


def summary(array: np.ndarray) -> Summary:
    flat = np.ravel(array)
    with np.errstate(all="ignore"):
        norm = math.sqrt(np.einsum("i,i", flat, flat, dtype=np.float64, casting="unsafe"))
    return Summary(hashlib.sha256(flat.data).digest(), norm, sketch.of_array(flat))


def _distance(pairs: Sequence[Tuple[Summary, Summary]]) -> float:
    """Divides by the larger norm. Values that aren't finite are infinitely far away."""
    with np.errstate(all="ignore"):
        apart = math.hypot(
            *(float(np.linalg.norm(own.sketch - theirs.sketch)) for own, theirs in pairs)
        )
    norm = max(
        math.hypot(*(own.norm for own, _ in pairs)),
        math.hypot(*(theirs.norm for _, theirs in pairs)),
    )
    if not math.isfinite(apart + norm):
        return math.inf
    return apart / norm if norm else 0.0
