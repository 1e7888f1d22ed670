"""Records the tensors of a run, to compare them with another. A tensor takes less than 1 KiB."""

from __future__ import annotations

import hashlib
import math
import sys
from collections.abc import Collection, Iterable
from typing import NamedTuple

import numpy as np

from .._tensors import sketch

PUSH = sys.maxsize
"""The `Place.update` of the end of a step. It sorts after all updates of the step."""


class Place(NamedTuple):
    """A point at which a run makes a record. Places sort in the order of the first run."""

    round: int
    shard: int
    update: int
    """Counts the calls of `optimizer.step()` in a step, from 1, or is PUSH."""

    def __str__(self) -> str:
        if self == FIRST_MODEL:
            return "the first model"
        step = f"round {self.round}, shard {self.shard}"
        if self.update == PUSH:
            return step
        return f"{step}, update {self.update}"


FIRST_MODEL = Place(round=-1, shard=0, update=0)


class TensorSummary(NamedTuple):
    """Has enough of a tensor to tell whether another one differs, and by about how much."""

    sha256: bytes
    norm: float
    sketch: np.ndarray


_MISSING = TensorSummary(sha256=b"", norm=0.0, sketch=np.zeros(sketch.BUCKETS))
"""A tensor that a record lacks counts as zeros, and equals no other tensor."""


def summarize(array: np.ndarray) -> TensorSummary:
    flat = np.ravel(array)
    with np.errstate(all="ignore"):
        # einsum adds in float64 without a copy of the tensor.
        sum_of_squares = np.einsum("i,i", flat, flat, dtype=np.float64, casting="unsafe")
    return TensorSummary(
        sha256=hashlib.sha256(flat.data).digest(),
        norm=math.sqrt(sum_of_squares),
        sketch=sketch.of_array(flat),
    )


class Record(NamedTuple):
    """The tensors of a run at one place."""

    tensors: dict[str, TensorSummary]
    metadata: object = None
    """Other values that must be equal in both runs, such as the weight of a gradient."""

    def equals(self, other: Record) -> bool:
        return self.metadata == other.metadata and not self.distances(other)

    def distances(self, other: Record) -> dict[str, float]:
        """Returns the relative L2 distance of each tensor that differs."""
        return {
            name: _relative_distance([pair])
            for name, pair in _pair_by_name(self, other).items()
            if pair.first.sha256 != pair.second.sha256
        }

    def distance(self, other: Record) -> float:
        """Returns the relative L2 distance of all tensors together."""
        return _relative_distance(_pair_by_name(self, other).values())


class _Pair(NamedTuple):
    """The same tensor in two records."""

    first: TensorSummary
    second: TensorSummary

    def distance(self) -> float:
        with np.errstate(all="ignore"):
            return float(np.linalg.norm(self.first.sketch - self.second.sketch))


def _pair_by_name(first: Record, second: Record) -> dict[str, _Pair]:
    return {
        name: _Pair(first.tensors.get(name, _MISSING), second.tensors.get(name, _MISSING))
        for name in first.tensors | second.tensors
    }


def _relative_distance(pairs: Collection[_Pair]) -> float:
    """Divides the L2 distance by the larger norm. Returns infinity if a value isn't finite."""
    distance = _l2_norm(pair.distance() for pair in pairs)
    first_norm = _l2_norm(pair.first.norm for pair in pairs)
    second_norm = _l2_norm(pair.second.norm for pair in pairs)
    larger_norm = max(first_norm, second_norm)
    if not math.isfinite(distance + larger_norm):
        return math.inf
    return distance / larger_norm if larger_norm else 0.0


def _l2_norm(values: Iterable[float]) -> float:
    return math.hypot(*values)
