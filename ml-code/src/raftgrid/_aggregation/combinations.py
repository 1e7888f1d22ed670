"""Combines the gradients of a round, with the same arithmetic as the modules `combine` and
`order_statistics` of the crate `aggregation`."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence, Set

import numpy as np

from .._tensors.tensor_file import Params
from ..combine import Combine
from . import weighted_mean

_LANES = 16
_BLOCK = 4096
_BLOCKS_AT_ONCE = 256


def combine(
    rule: Combine,
    contributions: Sequence[tuple[float, Params]],
    changes: Sequence[Set[str]] = (),
) -> Params:
    """Combines gradients, which are given with their weights in the order of the shards. `changes`
    has the names in each contribution that are changes, and empty means that none has any."""
    if rule.clip_norm > 0.0:
        changes = changes or [frozenset()] * len(contributions)
        contributions = [
            (weight, clip(params, rule.clip_norm, changed))
            for (weight, params), changed in zip(contributions, changes)
        ]
    if rule.strategy == "mean":
        return weighted_mean.weighted_mean(contributions)
    for weight, _ in contributions:
        weighted_mean.effective_weight(weight)
    shards = len(contributions)
    most = (shards - 1) // 2
    if rule.strategy == "median":
        return _by_element(contributions, lambda rows: _median(rows[most : shards - most]))
    trimmed = min(math.floor(rule.trim_fraction * float(shards)), most)
    return _by_element(contributions, lambda rows: _mean(rows[trimmed : shards - trimmed]))


def _by_element(
    contributions: Sequence[tuple[float, Params]], reduce: Callable[[np.ndarray], np.ndarray]
) -> Params:
    """Calls `reduce` for each tensor with a float64 array, whose columns have the sorted values of
    an element."""
    combined: Params = {}
    for name, first in contributions[0][1].items():
        rows: list[np.ndarray] = [np.ravel(params[name]) for _, params in contributions]
        ordered = _sorted(np.stack(rows)).astype(np.float64)
        combined[name] = reduce(ordered).astype(first.dtype).reshape(first.shape)
    return combined


def _sorted(rows: np.ndarray) -> np.ndarray:
    """Sorts each column by the totalOrder of IEEE 754, which has -0 before +0."""
    integer, shift = (np.int32, 31) if rows.dtype == np.float32 else (np.int64, 63)
    mask = np.iinfo(integer).max
    bits: np.ndarray = np.ascontiguousarray(rows).view(integer)
    keys = np.sort(bits ^ (bits >> shift & mask), axis=0)
    return (keys ^ (keys >> shift & mask)).view(rows.dtype)


def _mean(rows: np.ndarray) -> np.ndarray:
    total = np.zeros(rows.shape[1])
    with np.errstate(all="ignore"):
        for row in rows:
            total = total + row
        return total / float(len(rows))


def _median(rows: np.ndarray) -> np.ndarray:
    return rows[0] if len(rows) == 1 else 0.5 * rows[0] + 0.5 * rows[1]


def l2_norm(params: Mapping[str, np.ndarray]) -> float:
    """Returns the Euclidean norm over all tensors, which must be in canonical order.

    Squares are summed in float64 and in a fixed order: in blocks of 4,096 elements, element i is
    added to sum i mod 16, and then each half of the sums is added to the other one.
    """
    total = 0.0
    for array in params.values():
        values = np.ravel(array)
        tensor = 0.0
        for start in range(0, values.size, _BLOCKS_AT_ONCE * _BLOCK):
            for block in _block_sums(values[start : start + _BLOCKS_AT_ONCE * _BLOCK]):
                tensor += block
        total += tensor
    return math.sqrt(total)


def _block_sums(values: np.ndarray) -> list[float]:
    width = min(-(-values.size // _LANES) * _LANES, _BLOCK)
    squares = np.zeros((-(-values.size // width), width // _LANES, _LANES))
    # The zeros at the end change no sum, since squares are not negative.
    squares.ravel()[: values.size] = np.square(values.astype(np.float64))
    lanes = np.cumsum(squares, axis=1)[:, -1]  # unlike `sum`, it adds in order
    while (half := lanes.shape[1] // 2) > 0:
        lanes = lanes[:, :half] + lanes[:, half:]
    return list(lanes[:, 0].tolist())


def clip(params: Params, norm_max: float, changed: Set[str] = frozenset()) -> Params:
    """Scales the arrays down to `norm_max` if their norm is larger, except those in `changed`."""
    gradients = {name: array for name, array in params.items() if name not in changed}
    norm = l2_norm(gradients)
    if not norm > norm_max:
        return params
    factor = norm_max / norm
    clipped = {
        name: (factor * array.astype(np.float64)).astype(array.dtype)
        for name, array in gradients.items()
    }
    return {name: np.asarray(clipped.get(name, array)) for name, array in params.items()}
