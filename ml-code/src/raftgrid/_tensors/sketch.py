"""Random projections of a gradient. With them, the ledger estimates how much two computations of it differ.

Each tensor is cut into rows. A projection multiplies an element by the sign of its column, and by that
of its row. Source: Sun et al., "Tensor Random Projection for Low Memory Dimension Reduction", 2021,
arXiv:2105.00105.
"""

from __future__ import annotations

import hashlib

import numpy as np

from . import hyperparameters, tensor_file

_PROJECTIONS = 32
"""The standard deviation of an estimated distance is then about a fifth of it."""
_COLUMNS = 1024


def sketch(contribution: tensor_file.Values) -> bytes:
    """Returns float32 values. The signs depend only on the names of the tensors."""
    columns, total = _signs("", _COLUMNS), np.zeros(_PROJECTIONS)
    for name, array in tensor_file.canonical(contribution):
        if name == hyperparameters.NAME:
            continue
        whole, rest = np.split(np.ravel(array), [array.size // _COLUMNS * _COLUMNS])
        with np.errstate(all="ignore"):
            rows = np.vstack([whole.reshape(-1, _COLUMNS) @ columns, rest @ columns[: rest.size]])
            total += (rows * _signs(name, len(rows))).sum(axis=0, dtype=np.float64)
    return total.astype("<f4").tobytes()


def _signs(name: str, count: int) -> np.ndarray:
    bits = np.unpackbits(np.frombuffer(hashlib.shake_128(name.encode()).digest(count * _PROJECTIONS // 8), np.uint8))
    return np.asarray(bits.astype(np.float32) * 2 - 1).reshape(count, _PROJECTIONS)
