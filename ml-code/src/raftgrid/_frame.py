"""Frames: named arrays as a safetensors file.

The files are canonical, so the same arrays give the same bytes on every machine: float64 tensors
come before float32 ones, each sorted by name, in little-endian and row-major order, without
metadata. The crate `aggregation` writes the same files, and `tests/golden` has examples for both.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any, Dict, Iterator, List, Mapping, Optional, Tuple

import numpy as np

from ._sealed import Buffer
from ._wire_limits import (
    TENSOR_BYTES_MAX,
    TENSOR_HEADER_BYTES_MAX,
    TENSOR_NAME_BYTES_MAX,
    TENSORS_MAX,
)
from .errors import FrameError

Params = Dict[str, np.ndarray]

_NAMES = {np.dtype(np.float64): "F64", np.dtype(np.float32): "F32"}
_DTYPES = {"F64": np.dtype("<f8"), "F32": np.dtype("<f4")}


def dtype_name(array: np.ndarray) -> str:
    """Returns "F64" or "F32", or the name that NumPy has for another dtype."""
    return _NAMES.get(array.dtype.newbyteorder("=")) or array.dtype.name


def canonical_names(params: Mapping[str, np.ndarray]) -> List[str]:
    """Returns the names in canonical order."""
    return sorted(params, key=lambda name: (dtype_name(params[name]) != "F64", name.encode()))


class File:
    """A file in several pieces of memory. It refers to the arrays instead of copying them, because
    gradients can be large. So the arrays must not change while the file is in use."""

    def __init__(self, pieces: List[Buffer]) -> None:
        self.pieces = [memoryview(piece) for piece in pieces if len(piece)]

    def __len__(self) -> int:
        return sum(piece.nbytes for piece in self.pieces)

    def __bytes__(self) -> bytes:
        return b"".join(self.pieces)

    def sha256(self) -> bytes:
        """Returns the SHA-256 of the file."""
        found = hashlib.sha256()
        for piece in self.pieces:
            found.update(piece)
        return found.digest()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yields the file in chunks of `size` bytes. The last one can be shorter."""
        held: List[memoryview] = []
        length = 0
        for piece in self.pieces:
            at = 0
            while at < piece.nbytes:
                part = piece[at : at + size - length]
                held.append(part)
                at, length = at + part.nbytes, length + part.nbytes
                if length == size:
                    yield b"".join(held)
                    held, length = [], 0
        if length:
            yield b"".join(held)


def to_bytes(params: Mapping[str, np.ndarray]) -> bytes:
    """Returns the canonical file of float32 and float64 arrays. Raises FrameError."""
    return bytes(to_file(params))


def to_file(params: Mapping[str, np.ndarray]) -> File:
    """Like `to_bytes`, but copies only arrays that are not contiguous."""
    header: Dict[str, Any] = {}
    pieces: List[Buffer] = []
    offset = 0
    for name, array in canonical(params).items():
        kind = dtype_name(array)
        little = np.asarray(array, dtype=_DTYPES[kind])
        header[name] = {"dtype": kind, "shape": list(array.shape), "data_offsets": [offset, offset + array.nbytes]}
        offset += array.nbytes
        pieces.append(memoryview(little.reshape(-1).view(np.uint8)) if array.size else b"")
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    text += b" " * (-len(text) % 8)
    return File([len(text).to_bytes(8, "little") + text, *pieces])


def canonical(params: Mapping[str, np.ndarray]) -> Params:
    """Returns the arrays in canonical order, contiguous and in the byte order of this machine.
    Raises FrameError."""
    ready: Params = {}
    for name, value in params.items():
        if not isinstance(name, str) or not 0 < len(name.encode()) <= TENSOR_NAME_BYTES_MAX or name == "__metadata__":
            raise FrameError(f"tensor name {name!r}: it must be a string of 1 to {TENSOR_NAME_BYTES_MAX} bytes")
        array = np.asarray(value)
        if dtype_name(array) not in ("F64", "F32"):
            raise FrameError(f"tensor `{name}` has dtype {array.dtype}, it must be float32 or float64")
        ready[name] = np.asarray(array, dtype=array.dtype.newbyteorder("="), order="C")
    if len(ready) > TENSORS_MAX:
        raise FrameError(f"{len(ready)} tensors, the limit is {TENSORS_MAX}")
    total = sum(array.nbytes for array in ready.values())
    if total > TENSOR_BYTES_MAX:
        raise FrameError(f"{total} bytes of tensors, the limit is {TENSOR_BYTES_MAX}")
    return {name: ready[name] for name in canonical_names(ready)}


def from_bytes(data: Buffer) -> Params:
    """Returns the arrays of a file in canonical order. They are read-only views of `data`. Raises
    FrameError."""
    announced = int.from_bytes(data[:8], "little")
    if len(data) < 8 or announced > min(TENSOR_HEADER_BYTES_MAX, len(data) - 8):
        raise FrameError(f"failed to read the frame: a header of {announced} bytes in a file of {len(data)}")
    try:
        header = json.loads(bytes(data[8 : 8 + announced]))
        header.pop("__metadata__", None)
        entries = sorted((_entry(name, entry) for name, entry in header.items()), key=lambda entry: entry[3:])
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise FrameError(f"failed to read the frame: {error!r}") from error
    body, at, params = memoryview(data).toreadonly()[8 + announced :], 0, {}
    for name, kind, shape, start, end in entries:
        if kind not in _DTYPES:
            raise FrameError(f"tensor `{name}` has dtype {kind}, it must be F32 or F64")
        count = 1
        for side in shape:
            count *= side
        if start != at or end - start != count * _DTYPES[kind].itemsize or end > len(body):
            raise FrameError(
                f"failed to read the frame: tensor `{name}`, {kind} {shape}, can't have the bytes {start} to {end}"
            )
        at = end
        params[name] = np.frombuffer(body[start:end], dtype=_DTYPES[kind]).reshape(shape)
    if at != len(body):
        raise FrameError(f"failed to read the frame: its tensors use {at} of {len(body)} bytes")
    return {name: params[name] for name in canonical_names(params)}


def _entry(name: str, entry: Any) -> Tuple[str, str, Tuple[int, ...], int, int]:
    shape, (start, end) = entry["shape"], entry["data_offsets"]
    numbers = [*shape, start, end]
    if not isinstance(entry["dtype"], str) or not all(type(number) is int and number >= 0 for number in numbers):
        raise ValueError(f"tensor `{name}` is described by {entry!r}")
    return name, entry["dtype"], tuple(shape), start, end


def difference(model: Mapping[str, np.ndarray], other: Mapping[str, np.ndarray]) -> Optional[str]:
    """Describes the first difference of `other` from the names, shapes and dtypes of the model, or
    returns None."""
    for name in sorted(model):
        if name not in other:
            return f"tensor `{name}` is missing: the model has it"
        found, expected = np.asarray(other[name]), model[name]
        if found.shape != expected.shape:
            return f"tensor `{name}` has shape {list(found.shape)}, the model's has {list(expected.shape)}"
        if dtype_name(found) != dtype_name(expected):
            return f"tensor `{name}` has dtype {dtype_name(found)}, the model's has {dtype_name(expected)}"
    unknown = sorted(set(other) - set(model))
    return f"tensor `{unknown[0]}` is unknown: the model does not have it" if unknown else None


def not_finite(params: Mapping[str, np.ndarray]) -> Optional[str]:
    """Describes the first element that is not finite, or returns None."""
    for name in canonical_names(params):
        bad = np.flatnonzero(~np.isfinite(params[name]))
        if bad.size:
            return f"tensor `{name}` is not finite: element {bad[0]} is {np.ravel(params[name])[bad[0]]}"
    return None


def fill(target: Params, source: Mapping[str, np.ndarray]) -> Params:
    """Copies `source` into the arrays of `target`, or adds new arrays if `target` is empty. Raises
    FrameError if names, shapes or dtypes differ, and then copies nothing."""
    if not target:
        target.update({name: np.array(array) for name, array in source.items()})
        return target
    for name, array in target.items():
        if not isinstance(array, np.ndarray):
            raise FrameError(f"parameter `{name}` is a {type(array).__name__}, it must be a numpy.ndarray")
    wrong = difference(source, target)
    if wrong is not None:
        raise FrameError(f"the parameters don't fit the model: {wrong}")
    for name, array in source.items():
        np.copyto(target[name], array)
    return target
