"""Encodes gradients in fewer bytes, with the same bits as the crate `aggregation`.

The tensor of a float32 parameter can be F16, BF16, or quantized: I8 for 8 bits, and U8 for 4 bits.
A quantized tensor NAME has a float32 tensor NAME/scale. See `quantization`.

A tensor without gradient has a tensor NAME/change instead: its value in the model minus its new
value. With the shape [0], it hasn't changed. The optimizer doesn't see changes, and clipping leaves
them alone.

This module reads and writes the safetensors header itself, because the library has no BF16 for
NumPy.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping

import numpy as np

from .._generated.wire_limits import TENSOR_HEADER_BYTES_MAX
from ..errors import TensorFileError
from . import quantization, tensor_file
from .tensor_file import Params, Values

SCALE_SUFFIX = "/scale"
CHANGE_SUFFIX = "/change"
ENCODING_OF_BITS = {32: None, 16: "BF16", 8: "I8", 4: "I4"}
_BITS = {"I8": 8, "I4": 4}
_RAW = {"F64": "<f8", "F32": "<f4", "F16": "<f2", "BF16": "<u2", "I8": "i1", "U8": "u1"}
_Raw = dict[str, tuple[str, np.ndarray]]
"""The tensors of a file, each with the name of its dtype."""


def change(before: np.ndarray | None = None, after: np.ndarray | None = None) -> np.ndarray:
    """Returns the tensor NAME/change. Without arguments, NAME hasn't changed."""
    if before is None or after is None or np.array_equal(before, after):
        return np.empty(0)
    with np.errstate(all="ignore"):
        return np.asarray(before - after.astype(before.dtype))


def unchanged(names: Iterable[str]) -> Params:
    """Returns contributions that change nothing."""
    return {name + CHANGE_SUFFIX: change() for name in names}


def changes(model: Mapping[str, np.ndarray], data: bytes) -> set[str]:
    """Returns the names for which a file has a change instead of a gradient."""
    return set(model).difference(_raw_tensors(data))


def encode(params: Mapping[str, np.ndarray], encoding: str) -> bytes:
    """Returns a file with the float32 arrays in `encoding`: "F16", "BF16", "I8" or "I4". float64
    arrays stay the same, and changes aren't quantized.

    Values are rounded to the nearest one, ties to even. Raises TensorFileError for values that
    aren't finite, or too large for the encoding.
    """
    return bytes(encode_to_file(params, encoding))


def encode_to_file(params: Values, encoding: str) -> tensor_file.File:
    """Like `encode`, but doesn't join the tensors."""
    raw: _Raw = {}
    for name, array in tensor_file.canonical(params):
        raw.update(_encoded(name, array, encoding, params))
    return _to_file(raw)


def with_bits(params: Values, bits: int) -> tensor_file.File:
    """Returns the file that a job with this setting sends. See `encode`."""
    encoding = ENCODING_OF_BITS[bits]
    return tensor_file.to_file(params) if encoding is None else encode_to_file(params, encoding)


def _encoded(name: str, array: np.ndarray, encoding: str, names: Container[str]) -> _Raw:
    """Returns the tensor, and its scale if it has one. `names` are those of all tensors."""
    if array.dtype == np.float32 and encoding in _BITS and not name.endswith(CHANGE_SUFFIX):
        if name + SCALE_SUFFIX in names:
            raise TensorFileError(
                f"tensor `{name + SCALE_SUFFIX}` has the name of the scale of `{name}`"
            )
        codes, scales, _ = quantization.quantize(name, array, _BITS[encoding])
        return {
            name: ("I8" if encoding == "I8" else "U8", codes),
            name + SCALE_SUFFIX: ("F32", scales),
        }
    if not np.isfinite(array).all():
        raise TensorFileError(f"tensor `{name}` is not finite")
    if array.dtype == np.float64:
        return {name: ("F64", array.astype("<f8"))}
    if array.dtype != np.float32:
        raise TensorFileError(
            f"tensor `{name}` has dtype {array.dtype}, it must be float32 or float64"
        )
    if encoding in _BITS:
        return {name: ("F32", array.astype("<f4"))}
    if encoding == "BF16":
        return {name: ("BF16", _to_bf16(array))}
    if encoding != "F16":
        raise ValueError(f"encoding is {encoding!r}, it must be F16, BF16, I8 or I4")
    with np.errstate(over="ignore"):
        half = array.astype("<f2")
    if not np.isfinite(half).all():
        raise TensorFileError(f"tensor `{name}` does not fit float16")
    return {name: ("F16", half)}


def _to_file(raw: _Raw) -> tensor_file.File:
    header = {}
    offset = 0
    for name, (kind, array) in raw.items():
        header[name] = {
            "dtype": kind,
            "shape": list(array.shape),
            "data_offsets": [offset, offset + array.nbytes],
        }
        offset += array.nbytes
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    text += b" " * (-len(text) % 8)
    pieces = [np.ravel(array).view(np.uint8).data for _, array in raw.values()]
    return tensor_file.File([len(text).to_bytes(8, "little") + text, *pieces])


def decode(model: Mapping[str, np.ndarray], data: bytes) -> Params:
    """Returns arrays with the names, shapes and dtypes of the model. Raises TensorFileError if the
    file has others."""
    raw = _raw_tensors(data)
    params: Params = {}
    for name, like in model.items():
        params[name] = _take_tensor(raw, name, like)
        wrong = tensor_file.not_finite({name: params[name]})
        if wrong is not None:
            raise TensorFileError(wrong)
    if raw:
        raise TensorFileError(f"tensor `{min(raw)}` is unknown: the model does not have it")
    return params


def _take_tensor(raw: _Raw, name: str, like: np.ndarray) -> np.ndarray:
    """Removes a tensor and its scales from `raw`. Decodes it to the shape and dtype of `like`."""
    found = name if name in raw else name + CHANGE_SUFFIX
    if found not in raw:
        raise TensorFileError(f"tensor `{name}` is missing: the model has it")
    kind, array = raw.pop(found)
    is_unchanged = found != name and array.shape == (0,)
    if is_unchanged:
        return np.zeros_like(like)
    shape = (quantization.packed_bytes(like.size),) if kind == "U8" else like.shape
    if array.shape != shape:
        expected = "with 4 bits it must be" if kind == "U8" else "the model's has"
        raise TensorFileError(
            f"tensor `{found}` has shape {list(array.shape)}, {expected} {list(shape)}"
        )
    decoded_dtype = np.float64 if kind == "F64" else np.float32
    if like.dtype != decoded_dtype:
        raise TensorFileError(
            f"tensor `{found}` has dtype {kind}, "
            f"the model's has {tensor_file.dtype_name(like.dtype)}"
        )
    if kind == "F64":
        return array.astype(np.float64)
    if kind in ("I8", "U8"):
        scales = _checked_scales(name, raw.pop(found + SCALE_SUFFIX, None), like.size)
        return quantization.dequantize(quantization.Quantized(array, scales, like.shape))
    return _to_float32(kind, array)


def _raw_tensors(data: bytes) -> _Raw:
    announced = int.from_bytes(data[:8], "little")
    if len(data) < 8 or announced > min(TENSOR_HEADER_BYTES_MAX, len(data) - 8):
        raise TensorFileError(
            "failed to read the tensor file: "
            f"a header of {announced} bytes in a file of {len(data)}"
        )
    try:
        header = json.loads(data[8 : 8 + announced])
        header.pop("__metadata__", None)
        raw: _Raw = {}
        for name, entry in header.items():
            start, end = entry["data_offsets"]
            part = data[8 + announced + start : 8 + announced + end]
            raw[name] = (
                entry["dtype"],
                np.frombuffer(part, dtype=_RAW[entry["dtype"]]).reshape(entry["shape"]),
            )
        return raw
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise TensorFileError(f"failed to read the tensor file: {error}") from error


def _to_float32(kind: str, array: np.ndarray) -> np.ndarray:
    if kind == "BF16":
        return (array.astype(np.uint32) << np.uint32(16)).view(np.float32).reshape(array.shape)
    return array.astype(np.float32)


def _to_bf16(array: np.ndarray) -> np.ndarray:
    bits = np.ascontiguousarray(array, dtype=np.float32).view(
        np.uint32
    )  # finite, so the sum can't overflow
    rounded = (
        (bits + np.uint32(0x7FFF) + (bits >> np.uint32(16) & np.uint32(1))) >> np.uint32(16)
    ).astype("<u2")
    if ((rounded & np.uint16(0x7F80)) == 0x7F80).any():
        raise TensorFileError("a value does not fit bfloat16")
    return rounded.reshape(np.shape(array))


def _checked_scales(name: str, scale: tuple[str, np.ndarray] | None, elements: int) -> np.ndarray:
    if scale is None or scale[0] != "F32":
        raise TensorFileError(f"the scale of tensor `{name}` is missing or not F32")
    scales = scale[1]
    blocks = quantization.block_count(elements)
    if scales.shape != (blocks,):
        raise TensorFileError(
            f"the scale of tensor `{name}` has shape {list(scales.shape)}, it must be [{blocks}]"
        )
    if not quantization.are_valid(scales):
        raise TensorFileError(
            f"the scale of tensor `{name}` is negative or not finite, or 128 times it is not"
        )
    return scales
