"""Stores nested dicts, lists and tuples in a safetensors file.

Checkpoints and the states of shards are such files.

Arrays of NumPy, PyTorch and JAX become tensors of the file, with names such as "params.w1". The
rest is JSON in the metadata, which refers to the tensors. Unlike a pickle, a file can't run code
when it is read. The same value gives the same bytes. For that, this module writes the header
itself, because the library writes metadata in random order.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any

import numpy as np
import safetensors.numpy

from .._generated.wire_limits import (
    TENSOR_BYTES_MAX,
    TENSOR_HEADER_BYTES_MAX,
    TENSOR_NAME_BYTES_MAX,
)
from ..errors import TensorFileError
from .gpu_copies import Batch
from .tensor_file import File, Params

FORMAT = "raftgrid.values"
DTYPES = {
    "float64": "F64",
    "float32": "F32",
    "float16": "F16",
    "bfloat16": "BF16",
    "int64": "I64",
    "int32": "I32",
    "int16": "I16",
    "int8": "I8",
    "uint64": "U64",
    "uint32": "U32",
    "uint16": "U16",
    "uint8": "U8",
    "bool": "BOOL",
}
_TORCH_BFLOAT16 = "torch bfloat16"
"""NumPy lacks this dtype, so the file has its bits as int16."""
_TYPE_KEY = "$"
"""A JSON object with this key represents a value that JSON doesn't have."""


def pack(value: Any, metadata: Mapping[str, str]) -> bytes:
    """Returns the file of a value. Raises TensorFileError for a type that can't be stored."""
    return bytes(to_file(value, metadata))


def to_file(value: Any, metadata: Mapping[str, str]) -> File:
    """Like `pack`, but the file refers to the arrays."""
    arrays: Params = {}
    with Batch() as batch:
        text = json.dumps(_to_json(value, arrays, (), batch), separators=(",", ":"))
    total = sum(array.nbytes for array in arrays.values())
    if total > TENSOR_BYTES_MAX:
        raise TensorFileError(f"{total} bytes of arrays, the limit is {TENSOR_BYTES_MAX}")
    header: dict[str, Any] = {"__metadata__": {**metadata, "format": FORMAT, "value": text}}
    offset = 0
    for name, array in arrays.items():
        kind = DTYPES[array.dtype.newbyteorder("=").name]
        header[name] = {
            "dtype": kind,
            "shape": list(array.shape),
            "data_offsets": [offset, offset + array.nbytes],
        }
        offset += array.nbytes
    head = json.dumps(header, separators=(",", ":")).encode()
    if len(head) > TENSOR_HEADER_BYTES_MAX - 8:
        raise TensorFileError(
            f"{len(head)} bytes without the arrays, the limit is {TENSOR_HEADER_BYTES_MAX - 8}; "
            "put large data into arrays"
        )
    head += b" " * (-len(head) % 8)
    data = [_little_endian(array).reshape(-1).view(np.uint8).data for array in arrays.values()]
    return File([len(head).to_bytes(8, "little"), head, *data])


def unpack(data: bytes) -> tuple[Any, dict[str, str]]:
    """Returns the value and metadata of a file of `pack`. Raises TensorFileError for other
    files."""
    announced = int.from_bytes(data[:8], "little")
    if len(data) < 8 or announced > min(TENSOR_HEADER_BYTES_MAX, len(data) - 8):
        raise TensorFileError(
            f"failed to read the file: a header of {announced} bytes in a file of {len(data)}"
        )
    try:
        metadata = dict(json.loads(data[8 : 8 + announced]).get("__metadata__", {}))
        if metadata.pop("format", "") != FORMAT:
            raise TensorFileError("failed to read the file: it has another format")
        plain = json.loads(metadata.pop("value"))
        tensors = _read_tensors(data, 8 + announced)
        return _from_json(plain, tensors), metadata
    except TensorFileError:
        raise
    except (
        Exception
    ) as error:  # safetensors has its own exceptions, and a wrong header causes many others
        raise TensorFileError(f"failed to read the file: {error}") from error


def _read_tensors(data: bytes, start: int) -> Params:
    """Returns the tensors of a file. `start` is the offset after its header."""
    header = json.loads(data[8:start])
    bfloat16 = [name for name, entry in header.items() if entry.get("dtype") == "BF16"]
    if not bfloat16:
        return dict(safetensors.numpy.load(bytes(data)))
    # safetensors can't read bfloat16 into NumPy. ml_dtypes, which is needed to write it, can.
    import ml_dtypes

    for name in bfloat16:
        header[name]["dtype"] = "U16"
    head = json.dumps(header, separators=(",", ":")).encode()
    tensors = safetensors.numpy.load(len(head).to_bytes(8, "little") + head + data[start:])
    return {
        name: array.view(ml_dtypes.bfloat16) if name in bfloat16 else array
        for name, array in tensors.items()
    }


def _to_json(value: Any, arrays: Params, path: tuple[str, ...], batch: Batch) -> Any:
    """Returns `value` as JSON, and adds its arrays to `arrays`."""
    kind = _array_kind(value)
    if kind:
        return {_TYPE_KEY: kind, "tensor": _add_array(_as_array(value, kind, batch), arrays, path)}
    if value is None or isinstance(value, (bool, str)):
        return value
    if isinstance(value, (int, float)):
        return int(value) if isinstance(value, int) else float(value)
    if isinstance(value, Mapping):
        pairs = [
            (key, _to_json(item, arrays, (*path, str(key)), batch)) for key, item in value.items()
        ]
        if all(isinstance(key, str) for key, _ in pairs) and _TYPE_KEY not in value:
            return dict(pairs)
        items = [[_to_json(key, arrays, (*path, "a key"), batch), item] for key, item in pairs]
        return {_TYPE_KEY: "dict", "items": items}
    if isinstance(value, (list, tuple)):
        items = [
            _to_json(item, arrays, (*path, str(index)), batch) for index, item in enumerate(value)
        ]
        return items if isinstance(value, list) else {_TYPE_KEY: "tuple", "items": items}
    if isinstance(value, bytes):
        return {
            _TYPE_KEY: "bytes",
            "tensor": _add_array(np.frombuffer(value, dtype=np.uint8), arrays, path),
        }
    what = f"`{'.'.join(path)}` is a {type(value).__name__}"
    raise TensorFileError(
        f"{what}, only arrays, numbers, strings, bytes, dicts, lists and tuples can be stored"
    )


def _add_array(array: np.ndarray, arrays: Params, path: tuple[str, ...]) -> str:
    base = ".".join(path) or "value"
    name = base
    while name in arrays or name == "__metadata__":
        name = f"{base}#{len(arrays)}"
    if len(name.encode()) > TENSOR_NAME_BYTES_MAX:
        raise TensorFileError(
            f"tensor name {name[:60]!r}...: more than {TENSOR_NAME_BYTES_MAX} bytes"
        )
    if array.dtype.newbyteorder("=").name not in DTYPES:
        raise TensorFileError(f"`{base}` has dtype {array.dtype}, which can't be stored")
    arrays[name] = array
    return name


def _from_json(plain: Any, tensors: Mapping[str, np.ndarray]) -> Any:
    if isinstance(plain, list):
        return [_from_json(item, tensors) for item in plain]
    if not isinstance(plain, dict):
        return plain
    kind = plain.get(_TYPE_KEY)
    if kind is None:
        return {key: _from_json(item, tensors) for key, item in plain.items()}
    if kind == "dict":
        return {_from_json(key, tensors): _from_json(item, tensors) for key, item in plain["items"]}
    if kind == "tuple":
        return tuple(_from_json(item, tensors) for item in plain["items"])
    return _from_array(tensors[plain["tensor"]], kind)


def _from_array(array: np.ndarray, kind: str) -> Any:
    """Converts a stored array back to the type that the script gave."""
    if kind == "bytes":
        return array.tobytes()
    if kind == "scalar":
        return array[()]
    if kind == "torch":
        import torch

        return torch.from_numpy(np.array(array))
    if kind == _TORCH_BFLOAT16:
        import torch

        return torch.from_numpy(np.array(array)).view(torch.bfloat16)
    if kind == "jax":
        import jax.numpy

        return jax.numpy.asarray(array)
    if kind == "numpy":
        return np.array(array)
    raise TensorFileError(f"failed to read the file: a newer version of raftgrid wrote {kind!r}")


def _array_kind(value: Any) -> str:
    if isinstance(value, np.ndarray):
        return "numpy"
    if isinstance(value, np.generic):
        return "scalar"
    torch = sys.modules.get("torch")
    jax = sys.modules.get("jax")
    if torch is not None and isinstance(value, getattr(torch, "Tensor", ())):
        return _TORCH_BFLOAT16 if str(getattr(value, "dtype", "")) == "torch.bfloat16" else "torch"
    if jax is not None and isinstance(value, getattr(jax, "Array", ())):
        return "jax"
    return ""


def _as_array(value: Any, kind: str, batch: Batch) -> np.ndarray:
    if kind == _TORCH_BFLOAT16:
        value = value.detach().view(sys.modules["torch"].int16)
    elif kind != "torch":
        return np.asarray(value)
    try:
        found: np.ndarray = batch.to_host(value).numpy()
    except TypeError as error:  # float8 and the like
        raise TensorFileError(
            f"a tensor of dtype {value.dtype} can't be stored: {error}"
        ) from error
    return found


def _little_endian(array: np.ndarray) -> np.ndarray:
    return np.ascontiguousarray(array).astype(array.dtype.newbyteorder("<"), copy=False)
