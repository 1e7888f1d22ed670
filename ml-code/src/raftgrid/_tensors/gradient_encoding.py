"""Encodes gradients in fewer bytes, with the same bits as the crate `aggregation`.

The tensor of a float32 parameter can be F16, BF16 or I8. An I8 tensor NAME has a float32 tensor
NAME/scale, and value = NAME * scale. The scale has the shape [], or [n] with one value for each
index of NAME's first dimension.

A tensor without gradient has a tensor NAME/change instead: its value in the model minus its new
value. With the shape [0], it hasn't changed. The optimizer doesn't see changes, and clipping leaves
them alone.

This module reads and writes the safetensors header itself, because the library has no BF16 for
NumPy.
"""

from __future__ import annotations

import json
import math
from typing import AbstractSet, Dict, Iterable, Mapping, Optional, Set, Tuple

import numpy as np

from .._generated.wire_limits import TENSOR_HEADER_BYTES_MAX
from ..errors import FrameError
from . import tensor_file
from .tensor_file import Params

SCALE_SUFFIX = "/scale"
CHANGE_SUFFIX = "/change"
_SCALED_ROW_MIN = 128
"""With error feedback, rows of at least so many values have their own scale. It adds 3 % at most."""
_RAW = {"F64": "<f8", "F32": "<f4", "F16": "<f2", "BF16": "<u2", "I8": "i1"}


def change(before: Optional[np.ndarray] = None, after: Optional[np.ndarray] = None) -> np.ndarray:
    """Returns the tensor NAME/change. Without arguments, NAME hasn't changed."""
    if before is None or after is None or np.array_equal(before, after):
        return np.empty(0)
    with np.errstate(all="ignore"):
        return np.asarray(before - after.astype(before.dtype))


def unchanged(names: Iterable[str]) -> Params:
    """Returns contributions that change nothing."""
    return {name + CHANGE_SUFFIX: change() for name in names}


def changes(model: Mapping[str, np.ndarray], data: bytes) -> Set[str]:
    """Returns the names for which a file has a change instead of a gradient."""
    return set(model).difference(_raw_tensors(data))


def encode(params: Mapping[str, np.ndarray], dtype: str, per_row: bool = False) -> bytes:
    """Returns a file with the float32 arrays in `dtype`: "F16", "BF16" or "I8". float64 arrays
    don't change.

    Values are rounded to the nearest one, ties to even. For I8, the scale is max|x| / 127 of the
    tensor, or of each index of its first dimension with `per_row`. Raises FrameError for values
    that aren't finite, also after rounding.
    """
    return bytes(encode_to_file(params, dtype, per_row))


def encode_to_file(params: Mapping[str, np.ndarray], dtype: str, per_row: bool = False) -> tensor_file.File:
    """Like `encode`, but doesn't join the tensors."""
    return _to_file(_rounded(params, dtype, set(params) if per_row else set()))


def encode_with_feedback(params: Params, dtype: str, residual: Params) -> Tuple[tensor_file.File, Params]:
    """Like `encode`, but first adds the rounding errors of the last time. Returns the file and the
    new errors, and changes no argument.

    Changes get no feedback, because they are relative to a model that has the error already.
    """
    errors: Params = {}
    for name, array in params.items():
        if array.dtype == np.float32 and not name.endswith(CHANGE_SUFFIX):
            fits = name in residual and residual[name].shape == array.shape
            with np.errstate(over="ignore"):
                errors[name] = np.asarray(array + residual[name]) if fits else array.copy()
    long_rows = {name for name, array in errors.items() if math.prod(array.shape[1:]) >= _SCALED_ROW_MIN}
    raw = _rounded({**params, **errors}, dtype, long_rows)
    for name, error in errors.items():
        error -= _to_float32(name, *raw[name], raw.get(name + SCALE_SUFFIX))
    return _to_file(raw), {**residual, **errors}


def _rounded(
    params: Mapping[str, np.ndarray], dtype: str, per_row: AbstractSet[str]
) -> Dict[str, Tuple[str, np.ndarray]]:
    raw: Dict[str, Tuple[str, np.ndarray]] = {}
    for name, value in params.items():
        array = np.asarray(value)
        if not np.isfinite(array).all():
            raise FrameError(f"tensor `{name}` is not finite")
        if array.dtype == np.float64:
            raw[name] = ("F64", array.astype("<f8"))
        elif array.dtype != np.float32:
            raise FrameError(f"tensor `{name}` has dtype {array.dtype}, it must be float32 or float64")
        elif dtype == "F16":
            with np.errstate(over="ignore"):
                half = array.astype("<f2")
            if not np.isfinite(half).all():
                raise FrameError(f"tensor `{name}` does not fit float16")
            raw[name] = ("F16", half)
        elif dtype == "BF16":
            raw[name] = ("BF16", _to_bf16(array))
        elif dtype == "I8":
            if name + SCALE_SUFFIX in params:
                raise FrameError(f"tensor `{name + SCALE_SUFFIX}` has the name of the scale of `{name}`")
            raw[name], raw[name + SCALE_SUFFIX] = _quantized(array, name in per_row)
        else:
            raise ValueError(f"dtype is {dtype!r}, it must be F16, BF16 or I8")
    return raw


def _to_file(raw: Mapping[str, Tuple[str, np.ndarray]]) -> tensor_file.File:
    header, offset = {}, 0
    for name, (kind, array) in raw.items():
        header[name] = {"dtype": kind, "shape": list(array.shape), "data_offsets": [offset, offset + array.nbytes]}
        offset += array.nbytes
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    text += b" " * (-len(text) % 8)
    pieces = [np.ravel(array).view(np.uint8).data for _, array in raw.values()]
    return tensor_file.File([len(text).to_bytes(8, "little") + text, *pieces])


def decode(model: Mapping[str, np.ndarray], data: bytes) -> Params:
    """Returns arrays with the names, shapes and dtypes of the model. Raises FrameError if the file
    has others."""
    raw = _raw_tensors(data)
    params: Params = {}
    for name, like in model.items():
        found = name if name in raw else name + CHANGE_SUFFIX
        if found not in raw:
            raise FrameError(f"tensor `{name}` is missing: the model has it")
        kind, array = raw.pop(found)
        if found != name and array.shape == (0,):
            params[name] = np.zeros_like(like)
            continue
        if array.shape != like.shape:
            raise FrameError(f"tensor `{found}` has shape {list(array.shape)}, the model's has {list(like.shape)}")
        if kind == "F64" and like.dtype == np.float64:
            params[name] = array.astype(np.float64)
        elif kind != "F64" and like.dtype == np.float32:
            scale = raw.pop(found + SCALE_SUFFIX, None) if kind == "I8" else None
            params[name] = _to_float32(name, kind, array, scale)
        else:
            raise FrameError(f"tensor `{found}` has dtype {kind}, the model's has {tensor_file.dtype_name(like.dtype)}")
        wrong = tensor_file.not_finite({name: params[name]})
        if wrong is not None:
            raise FrameError(wrong)
    if raw:
        raise FrameError(f"tensor `{min(raw)}` is unknown: the model does not have it")
    return params


def _raw_tensors(data: bytes) -> Dict[str, Tuple[str, np.ndarray]]:
    announced = int.from_bytes(data[:8], "little")
    if len(data) < 8 or announced > min(TENSOR_HEADER_BYTES_MAX, len(data) - 8):
        raise FrameError(f"failed to read the frame: a header of {announced} bytes in a file of {len(data)}")
    try:
        header = json.loads(data[8 : 8 + announced])
        header.pop("__metadata__", None)
        raw: Dict[str, Tuple[str, np.ndarray]] = {}
        for name, entry in header.items():
            start, end = entry["data_offsets"]
            part = data[8 + announced + start : 8 + announced + end]
            raw[name] = (entry["dtype"], np.frombuffer(part, dtype=_RAW[entry["dtype"]]).reshape(entry["shape"]))
        return raw
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise FrameError(f"failed to read the frame: {error}") from error


def _to_float32(name: str, kind: str, array: np.ndarray, scale: "Tuple[str, np.ndarray] | None") -> np.ndarray:
    if kind == "I8":
        return _dequantized(name, array, scale)
    if kind == "BF16":
        return (array.astype(np.uint32) << np.uint32(16)).view(np.float32).reshape(array.shape)
    return array.astype(np.float32)


def _to_bf16(array: np.ndarray) -> np.ndarray:
    bits = np.ascontiguousarray(array, dtype=np.float32).view(np.uint32)  # finite, so the sum can't overflow
    rounded = ((bits + np.uint32(0x7FFF) + (bits >> np.uint32(16) & np.uint32(1))) >> np.uint32(16)).astype("<u2")
    if ((rounded & np.uint16(0x7F80)) == 0x7F80).any():
        raise FrameError("a value does not fit bfloat16")
    return rounded.reshape(np.shape(array))


def _quantized(array: np.ndarray, per_row: bool) -> Tuple[Tuple[str, np.ndarray], Tuple[str, np.ndarray]]:
    count = array.shape[0] if per_row and array.ndim else 1
    rows = array.reshape(count, array.size // count if count else 0)
    largest = np.abs(rows).max(axis=1, initial=0.0)
    scale = (largest / np.float32(127.0)).astype("<f4")
    steps = rows / np.where(scale > 0.0, scale, np.float32(np.inf))[:, None]
    quantized = np.clip(np.rint(steps, out=steps), -127, 127, out=steps).astype(np.int8).reshape(array.shape)
    return ("I8", quantized), ("F32", scale if per_row and array.ndim else scale.reshape(()))


def _dequantized(name: str, array: np.ndarray, scale: "Tuple[str, np.ndarray] | None") -> np.ndarray:
    if scale is None or scale[0] != "F32":
        raise FrameError(f"the scale of tensor `{name}` is missing or not F32")
    scales = scale[1]
    if scales.shape != () and scales.shape != array.shape[:1]:
        raise FrameError(f"the scale of tensor `{name}` has neither shape [] nor one for each index of the first axis")
    with np.errstate(over="ignore", invalid="ignore"):
        if not ((scales >= 0.0) & np.isfinite(np.float32(128.0) * scales)).all():
            raise FrameError(f"the scale of tensor `{name}` is negative or not finite, or 128 times it is not")
    shaped = scales.reshape(scales.shape + (1,) * (array.ndim - scales.ndim))
    return np.asarray(np.multiply(array, shaped, dtype=np.float32))
