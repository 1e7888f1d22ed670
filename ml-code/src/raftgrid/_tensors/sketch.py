"""Count sketches: a few sums of a tensor's values with random signs.

A sketch is linear and keeps lengths, so two of them give the distance of their tensors to about
10 %. Source: Charikar et al., "Finding Frequent Items in Data Streams", 2002.
"""

from __future__ import annotations

import hashlib
import zlib
from functools import lru_cache

import numpy as np

from .._generated.wire_limits import SKETCH_BYTES_MAX
from . import tensor_file

BUCKETS = SKETCH_BYTES_MAX // 4
_BLOCK_VALUES = 1 << 18


def of_array(array: np.ndarray, name: str = "") -> np.ndarray:
    """Returns `BUCKETS` float64 values. The signs depend only on the name."""
    flat = np.ravel(array)
    found = np.zeros(BUCKETS)
    with np.errstate(all="ignore"):
        for number, start in enumerate(
            range(0, flat.size, _BLOCK_VALUES), zlib.crc32(name.encode())
        ):
            block = flat[start : start + _BLOCK_VALUES]
            signed = np.zeros(block.size + -block.size % BUCKETS)
            signed[: block.size] = block * _signs()[number % _BLOCK_VALUES :][: block.size]
            found += signed.reshape(-1, BUCKETS).sum(axis=0)
    return found


def of_contribution(contribution: tensor_file.Values) -> bytes:
    """Returns one sketch of all tensors in float32, as the ledger keeps it."""
    found = np.zeros(BUCKETS)
    for name, array in tensor_file.canonical(contribution):
        found += of_array(array, name)
    return found.astype("<f4").tobytes()


@lru_cache(maxsize=1)
def _signs() -> np.ndarray:
    bits = np.unpackbits(
        np.frombuffer(hashlib.shake_128(b"").digest(2 * _BLOCK_VALUES // 8), np.uint8)
    )
    return np.asarray(bits.astype(np.float32) * 2 - 1)
