"""Quantizes float32 tensors to 4 or 8 bits, with the same bits as the crate `aggregation`.

docs/reference/wire-protocol.md has the formulas and the layout.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from .._generated.wire_limits import SCALE_BLOCK_ELEMENTS
from ..errors import TensorFileError

_CHUNK_ELEMENTS = 256 * SCALE_BLOCK_ELEMENTS
"""Elements that are processed at once, so that temporary arrays fit into the processor's cache."""


class Quantized(NamedTuple):
    """A tensor of n elements."""

    codes: np.ndarray
    """With 8 bits, int8 in the tensor's shape. With 4 bits, uint8[ceil(n / 2)]."""
    scales: np.ndarray
    """float32, one for each block."""
    shape: tuple[int, ...]


def block_count(elements: int) -> int:
    """Returns the number of scales of a tensor. The last block may be short."""
    return -(-elements // SCALE_BLOCK_ELEMENTS)


def packed_bytes(elements: int) -> int:
    """Returns the size of a tensor's codes with 4 bits."""
    return -(-elements // 2)


def are_valid(scales: np.ndarray) -> bool:
    """Returns whether no scale is negative, and every code gives a finite value."""
    with np.errstate(over="ignore", invalid="ignore"):
        return bool(((scales >= 0.0) & np.isfinite(np.float32(128.0) * scales)).all())


def quantize(name: str, array: np.ndarray, bits: int) -> Quantized:
    """Rounds a float32 array to 4 or 8 bits. Raises TensorFileError if a value is not finite, or
    too large for a valid scale."""
    limit = np.float32(2 ** (bits - 1) - 1)
    values = np.ravel(array)
    scales = np.empty(block_count(values.size), "<f4")
    codes: np.ndarray = (
        np.empty(values.size, np.int8)
        if bits == 8
        else np.empty(packed_bytes(values.size), np.uint8)
    )
    for start, end in _chunks(values.size):
        blocks = _as_blocks(values[start:end])
        with np.errstate(all="ignore"):
            scale = np.abs(blocks).max(axis=1) / limit
            if not are_valid(scale):
                why = (
                    f"has a value that is too large for {bits} bits"
                    if np.isfinite(scale).all()
                    else "is not finite"
                )
                raise TensorFileError(f"tensor `{name}` {why}")
            steps = blocks / np.where(scale > 0.0, scale, np.float32(np.inf))[:, None]
        # A subnormal scale has few digits, so a quotient can exceed the limit.
        integers = (
            np.clip(np.rint(steps, out=steps), -limit, limit, out=steps).astype(np.int8).ravel()
        )
        scales[block_count(start) : block_count(end)] = scale
        if bits == 8:
            codes[start:end] = integers[: end - start]
        else:
            pairs = integers.view("<u2")[: packed_bytes(end - start)]
            codes[packed_bytes(start) : packed_bytes(end)] = pairs & 0x0F | pairs >> 4 & 0xF0
    return Quantized(codes.reshape(array.shape) if bits == 8 else codes, scales, array.shape)


def dequantize(tensor: Quantized) -> np.ndarray:
    """Returns the values as a new float32 array."""
    array = np.empty(tensor.shape, np.float32)
    values = array.reshape(-1)
    for start, end in _chunks(array.size):
        values[start:end] = _decode(tensor, start, end)
    return array


def _decode(tensor: Quantized, start: int, end: int) -> np.ndarray:
    if tensor.codes.dtype == np.int8:
        integers = tensor.codes.reshape(-1)[start:end]
    else:
        pairs = tensor.codes[packed_bytes(start) : packed_bytes(end)].astype(np.uint16)
        # Each nibble moves to the top of its own byte. The signed shift then extends its sign.
        integers = (pairs << 4 & 0xF0 | pairs << 8).astype("<u2").view(np.int8) >> 4
    scales = tensor.scales[block_count(start) : block_count(end), None]
    return np.multiply(_as_blocks(integers), scales, dtype=np.float32).ravel()[: end - start]


def _chunks(elements: int) -> Iterator[tuple[int, int]]:
    return (
        (start, min(start + _CHUNK_ELEMENTS, elements))
        for start in range(0, elements, _CHUNK_ELEMENTS)
    )


def _as_blocks(values: np.ndarray) -> np.ndarray:
    """Returns one row for each block. Zeros fill the last one."""
    missing = -values.size % SCALE_BLOCK_ELEMENTS
    filled = np.concatenate([values, np.zeros(missing, values.dtype)]) if missing else values
    return filled.reshape(-1, SCALE_BLOCK_ELEMENTS)
