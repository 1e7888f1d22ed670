"""Rounds the step of an optimizer to a grid, with the same bits as the crate `aggregation`.

The formulas are in `crates/pure/aggregation/src/optimizer/rounding.rs`.
"""

from __future__ import annotations

from typing import AbstractSet, Tuple

import numpy as np

from .._tensors.tensor_file import Params

ROUNDING_ERROR_PREFIX = "rounding_error/"
BLOCK_ELEMENTS = 1024


def round_step(
    bits: int, before: Params, after: Params, state: Params, changes: AbstractSet[str]
) -> Tuple[Params, Params]:
    """Returns the rounded parameters, and the rounding errors for the next state.

    before, after: the parameters before and after the optimizer's step.
    state: the state before the step. Empty in the first one.
    changes: names of the tensors that the optimizer didn't update. They aren't rounded.
    """
    params, errors = dict(after), {}
    for name, old in before.items():
        error = state[ROUNDING_ERROR_PREFIX + name] if state else np.zeros_like(old)
        if old.dtype == np.float32 and name not in changes:
            with np.errstate(all="ignore"):
                params[name], error = _rounded(bits, old, (after[name] - old) + error)
        errors[ROUNDING_ERROR_PREFIX + name] = error
    return params, errors


def _rounded(bits: int, old: np.ndarray, wanted: np.ndarray) -> Tuple[np.ndarray, np.ndarray]:
    blocks = np.pad(np.ravel(wanted), (0, -old.size % BLOCK_ELEMENTS)).reshape(-1, BLOCK_ELEMENTS)
    exponents = np.abs(blocks).max(axis=1, keepdims=True).view(np.int32) >> 23
    scales = (np.maximum(exponents - (bits - 2), 1) << 23).astype(np.int32).view(np.float32)
    change = (np.rint(blocks / scales) * scales).ravel()[: old.size].reshape(old.shape)
    new = np.where(change == 0.0, old, old + change)
    return new, np.asarray(wanted - (new - old))
