"""Tensor files: named arrays as a safetensors file.

The files are canonical, so the same arrays give the same bytes on every machine: float64 tensors
come before float32 ones, each sorted by name, in little-endian and row-major order. The only
metadata is the description of a model with frozen tensors. The crate `aggregation` writes the same
files, and `tests/golden` has examples for both.
"""

from __future__ import annotations

import hashlib
import json
import math
import mmap
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

import numpy as np
from blake3 import blake3

from .._common.limits import CACHED_ELEMENTS, TENSOR_HEADERS_KEPT
from .._generated.wire_limits import (
    TENSOR_BYTES_MAX,
    TENSOR_HEADER_BYTES_MAX,
    TENSOR_NAME_BYTES_MAX,
    TENSORS_MAX,
)
from ..errors import TensorFileError

Buffer = bytes | bytearray | memoryview | mmap.mmap
Params = dict[str, np.ndarray]

_NAMES = {np.dtype(np.float64): "F64", np.dtype(np.float32): "F32"}
_DTYPES: dict[str, np.dtype] = {"F64": np.dtype("<f8"), "F32": np.dtype("<f4")}
_DESCRIPTION_KEY = "raftgrid"


class _Tensor(NamedTuple):
    """An entry of a header. `start` counts the bytes after the header."""

    name: str
    dtype: np.dtype
    shape: tuple[int, ...]
    start: int
    size: int


class Delta:
    """`before - after`, computed whenever it is read. So a push needs no memory for a second
    model."""

    def __init__(self, before: np.ndarray, after: np.ndarray) -> None:
        self.before = before
        self.after = after
        self.dtype = before.dtype.newbyteorder("=")
        self.shape = before.shape

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> np.ndarray:
        with np.errstate(all="ignore"):
            return np.asarray(self.before - self.after, dtype)

    def parts(self) -> Iterator[np.ndarray]:
        """Yields the elements in row-major order. A whole tensor would need new pages, which take
        longer than the subtraction."""
        before = np.ravel(self.before)
        after = np.ravel(self.after)
        for start in range(0, before.size, CACHED_ELEMENTS):
            part = slice(start, start + CACHED_ELEMENTS)
            yield np.asarray(Delta(before[part], after[part]), self.dtype)


Values = Mapping[str, np.ndarray | Delta]


def dtype_name(dtype: np.dtype) -> str:
    """Returns "F64" or "F32", or the name that NumPy has for another dtype."""
    return _NAMES.get(dtype.newbyteorder("=")) or dtype.name


def canonical_names(params: Mapping[str, np.ndarray]) -> list[str]:
    """Returns the names in canonical order."""
    return sorted(params, key=lambda name: _sort_key(name, params[name].dtype))


def _sort_key(name: str, dtype: np.dtype) -> tuple[bool, bytes]:
    """Returns the key that sorts tensors into canonical order."""
    return dtype_name(dtype) != "F64", name.encode()


class File:
    """A file in several pieces of memory. It refers to the arrays instead of copying them, because
    gradients can be large. So the arrays must not change while the file is in use."""

    def __init__(self, pieces: list[Buffer]) -> None:
        self.pieces = [memoryview(piece) for piece in pieces if len(piece)]
        self._total_bytes = sum([piece.nbytes for piece in self.pieces])

    def __len__(self) -> int:
        return self._total_bytes

    def __bytes__(self) -> bytes:
        return b"".join(self.views())

    def views(self) -> Iterator[memoryview]:
        """Yields the file in pieces of any size."""
        return iter(self.pieces)

    def sha256(self) -> bytes:
        """Returns the SHA-256 of the file."""
        found = hashlib.sha256()
        for piece in self.views():
            found.update(piece)
        return found.digest()

    def blake3(self) -> bytes:
        """Returns the BLAKE3 of the file, which the ledger has for a gradient."""
        found = blake3()
        for piece in self.views():
            found.update(piece)
        return found.digest()

    def chunks(self, size: int) -> Iterator[bytes]:
        """Yields the file in chunks of `size` bytes. The last one can be shorter."""
        if 0 < self._total_bytes <= size:
            yield bytes(self)
            return
        held: list[memoryview] = []
        length = 0
        for piece in self.views():
            at = 0
            while at < piece.nbytes:
                part = piece[at : at + size - length]
                held.append(part)
                at = at + part.nbytes
                length = length + part.nbytes
                if length == size:
                    yield b"".join(held)
                    held = []
                    length = 0
        if length:
            yield b"".join(held)


class _TensorFile(File):
    """Converts one tensor at a time, while it is read."""

    def __init__(self, head: bytes, tensors: tuple[_Tensor, ...], values: Values) -> None:
        super().__init__([head])
        self._tensors = [tensor for tensor in tensors if tensor.size]
        self._values = values
        self._total_bytes += sum([tensor.size * tensor.dtype.itemsize for tensor in tensors])

    def views(self) -> Iterator[memoryview]:
        yield from self.pieces
        for tensor in self._tensors:
            value = self._values[tensor.name]
            for part in value.parts() if isinstance(value, Delta) else [value]:
                yield np.ascontiguousarray(part, tensor.dtype).data.cast("B")


def to_bytes(params: Mapping[str, np.ndarray], description: str = "") -> bytes:
    """Returns the canonical file of float32 and float64 arrays. Raises TensorFileError."""
    return bytes(to_file(params, description))


def to_file(params: Values, description: str = "") -> File:
    """Like `to_bytes`, but the file refers to the arrays. Each read computes the deltas again."""
    return _TensorFile(*_describe(params, description))


def canonical(params: Values) -> Iterator[tuple[str, np.ndarray]]:
    """Yields the arrays with their names in canonical order, contiguous and in the byte order of
    this machine. Raises TensorFileError."""
    _, tensors, values = _describe(params)
    for each in tensors:
        yield each.name, np.asarray(values[each.name], each.dtype.newbyteorder("="), order="C")


def _describe(params: Values, description: str = "") -> tuple[bytes, tuple[_Tensor, ...], Values]:
    """Returns the result of `_write_header`, and the values as arrays or deltas."""
    values = {}
    forms = []
    for name, given in params.items():
        value = given if isinstance(given, Delta) else np.asarray(given)
        values[name] = value
        forms.append((name, value.dtype, value.shape))
    head, tensors = _write_header(tuple(forms), description)
    return head, tensors, values


@lru_cache(maxsize=TENSOR_HEADERS_KEPT)
def _write_header(
    forms: tuple[tuple[str, np.dtype, tuple[int, ...]], ...], description: str
) -> tuple[bytes, tuple[_Tensor, ...]]:
    """Returns the bytes of a file before its first tensor, and the tensors in canonical order.
    Raises TensorFileError.

    forms: name, dtype and shape of each array.
    """
    for name, dtype, _ in forms:
        if (
            not isinstance(name, str)
            or not 0 < len(name.encode()) <= TENSOR_NAME_BYTES_MAX
            or name == "__metadata__"
        ):
            raise TensorFileError(
                f"tensor name {name!r}: it must be a string of 1 to {TENSOR_NAME_BYTES_MAX} bytes"
            )
        if dtype_name(dtype) not in _DTYPES:
            raise TensorFileError(
                f"tensor `{name}` has dtype {dtype}, it must be float32 or float64"
            )
    if len(forms) > TENSORS_MAX:
        raise TensorFileError(f"{len(forms)} tensors, the limit is {TENSORS_MAX}")
    header = {}
    tensors = []
    end = 0
    for name, dtype, shape in sorted(forms, key=lambda form: _sort_key(form[0], form[1])):
        kind = dtype_name(dtype)
        size = math.prod(shape)
        start = end
        end = end + size * dtype.itemsize
        header[name] = {"dtype": kind, "shape": list(shape), "data_offsets": [start, end]}
        tensors.append(_Tensor(name, _DTYPES[kind], shape, start, size))
    if end > TENSOR_BYTES_MAX:
        raise TensorFileError(f"{end} bytes of tensors, the limit is {TENSOR_BYTES_MAX}")
    metadata = {"__metadata__": {_DESCRIPTION_KEY: description}} if description else {}
    return header_bytes({**metadata, **header}), tuple(tensors)


def header_bytes(header: Mapping[str, Any]) -> bytes:
    """Returns the bytes of a safetensors file before its first tensor."""
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    text += b" " * (-len(text) % 8)
    return len(text).to_bytes(8, "little") + text


def split(data: Buffer) -> tuple[bytes, memoryview]:
    """Returns the JSON header of a safetensors file, and a read-only view of the rest. Raises
    TensorFileError."""
    announced = int.from_bytes(data[:8], "little")
    if len(data) < 8 or announced > min(TENSOR_HEADER_BYTES_MAX, len(data) - 8):
        raise TensorFileError(
            "failed to read the tensor file: "
            f"a header of {announced} bytes in a file of {len(data)}"
        )
    return bytes(data[8 : 8 + announced]), memoryview(data).toreadonly()[8 + announced :]


def description(data: Buffer) -> str:
    """Returns the description of a valid model, or ""."""
    return _read_description(split(data)[0])


@lru_cache(maxsize=TENSOR_HEADERS_KEPT)
def _read_description(header: bytes) -> str:
    return (json.loads(header).get("__metadata__") or {}).get(_DESCRIPTION_KEY, "")


def from_bytes(data: Buffer) -> Params:
    """Returns the arrays of a file in canonical order. They are read-only views of `data`. Raises
    TensorFileError."""
    (header, body) = split(data)
    params = {}
    for name, dtype, shape, start, size in _read_header(header, len(body)):
        params[name] = np.frombuffer(body, dtype, size, start).reshape(shape)
    return params


@lru_cache(maxsize=TENSOR_HEADERS_KEPT)
def _read_header(text: bytes, body_bytes: int) -> tuple[_Tensor, ...]:
    """Returns the tensors in canonical order. Raises TensorFileError unless they fill the
    `body_bytes` after the header."""
    try:
        header = json.loads(text)
        header.pop("__metadata__", None)
        entries = sorted(
            (_entry(name, entry) for name, entry in header.items()), key=lambda entry: entry[3:]
        )
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise TensorFileError(f"failed to read the tensor file: {error!r}") from error
    at = 0
    tensors = []
    for name, kind, shape, start, end in entries:
        if kind not in _DTYPES:
            raise TensorFileError(f"tensor `{name}` has dtype {kind}, it must be F32 or F64")
        size = math.prod(shape)
        if start != at or end - start != size * _DTYPES[kind].itemsize or end > body_bytes:
            raise TensorFileError(
                "failed to read the tensor file: "
                f"tensor `{name}`, {kind} {shape}, can't have the bytes {start} to {end}"
            )
        at = end
        tensors.append(_Tensor(name, _DTYPES[kind], shape, start, size))
    if at != body_bytes:
        raise TensorFileError(
            f"failed to read the tensor file: its tensors use {at} of {body_bytes} bytes"
        )
    return tuple(sorted(tensors, key=lambda tensor: _sort_key(tensor.name, tensor.dtype)))


def _entry(name: str, entry: Any) -> tuple[str, str, tuple[int, ...], int, int]:
    shape = entry["shape"]
    (start, end) = entry["data_offsets"]
    numbers = [*shape, start, end]
    if not isinstance(entry["dtype"], str) or not all(
        type(number) is int and number >= 0 for number in numbers
    ):
        raise ValueError(f"tensor `{name}` is described by {entry!r}")
    return name, entry["dtype"], tuple(shape), start, end


def difference(model: Mapping[str, np.ndarray], other: Mapping[str, np.ndarray]) -> str | None:
    """Describes the first difference of `other` from the names, shapes and dtypes of the model, or
    returns None."""
    for name in sorted(model):
        if name not in other:
            return f"tensor `{name}` is missing: the model has it"
        found = np.asarray(other[name])
        expected = model[name]
        if found.shape != expected.shape:
            return (
                f"tensor `{name}` has shape {list(found.shape)}, "
                f"the model's has {list(expected.shape)}"
            )
        if found.dtype != expected.dtype and dtype_name(found.dtype) != dtype_name(expected.dtype):
            return (
                f"tensor `{name}` has dtype {dtype_name(found.dtype)}, "
                f"the model's has {dtype_name(expected.dtype)}"
            )
    if len(other) > len(model):
        return f"tensor `{min(set(other) - set(model))}` is unknown: the model does not have it"
    return None


def are_finite(values: Values) -> bool:
    """Reads each array once, and needs no memory. Of a delta, it reads only the new values."""
    arrays = (np.asarray(it.after if isinstance(it, Delta) else it) for it in values.values())
    with np.errstate(all="ignore"):
        # A sum is finite only if its terms are, but it can also overflow.
        return all(
            it.dtype.kind != "f" or np.isfinite(it.sum()) or np.isfinite(it).all() for it in arrays
        )


def not_finite(params: Mapping[str, np.ndarray]) -> str | None:
    """Describes the first element that is not finite, or returns None."""
    if are_finite(params):
        return None
    for name in canonical_names(params):
        bad = np.flatnonzero(~np.isfinite(params[name]))
        if bad.size:
            return (
                f"tensor `{name}` is not finite: "
                f"element {bad[0]} is {np.ravel(params[name])[bad[0]]}"
            )
    return None


def fill(target: Params, source: Mapping[str, np.ndarray]) -> Params:
    """Copies `source` into the arrays of `target`, or adds new arrays if `target` is empty. Raises
    TensorFileError if names, shapes or dtypes differ, and then copies nothing."""
    if not target:
        target.update({name: np.array(array) for name, array in source.items()})
        return target
    for name, array in target.items():
        if not isinstance(array, np.ndarray):
            raise TensorFileError(
                f"parameter `{name}` is a {type(array).__name__}, it must be a numpy.ndarray"
            )
    wrong = difference(source, target)
    if wrong is not None:
        raise TensorFileError(f"the parameters don't fit the model: {wrong}")
    for name, array in source.items():
        np.copyto(target[name], array)
    return target
