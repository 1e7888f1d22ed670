"""Plain values: numbers, text, arrays, and containers of them. The state of a loop consists of
these."""

from __future__ import annotations

import collections
import copy
import itertools
import zlib
from typing import AbstractSet, Any, List, Optional, Tuple

import numpy as np
import torch

from .._common.limits import COMPARED_ITEMS_MAX, SMALL_STATE_BYTES_MAX, VARIABLE_DEPTH_MAX
from .._tensors import gpu_copies, nested_values
from .._tensors.torch_module import is_sharded
from .._trainer.snapshot import Snapshot

SCALARS = (type(None), bool, int, float, str)
"""The types that JSON has."""
_ATOMS = (*SCALARS, bytes, np.number, np.bool_)
_CONTAINERS = {kind.__name__: kind for kind in (list, tuple, set, frozenset, collections.deque)}
_SAMPLES = 8


class _NotPlain(Exception):
    pass


class _Same:
    """Equals only a reference to the same object. It keeps the object, so that no other gets its
    id."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Same) and other._value is self._value


def mark(value: Any, borrowed: AbstractSet[int] = frozenset()) -> Optional[Tuple[Any, ...]]:
    """Returns what equals an earlier mark as long as the value hasn't changed, or None if it isn't
    plain. It reads only samples of large values.

    borrowed: addresses of the storage of modules. A view of these isn't plain.
    """
    try:
        return (_mark(value, borrowed, 0),)
    except _NotPlain:
        return None


def _mark(value: Any, borrowed: AbstractSet[int], depth: int) -> Any:
    if isinstance(value, _ATOMS):
        return type(value), "nan" if value != value else value
    if torch.is_tensor(value):
        if (
            isinstance(value, torch.nn.Parameter)
            or not is_dense(value)
            or address(value) in borrowed
        ):
            raise _NotPlain
        return tensor_mark(value)
    if isinstance(value, np.ndarray) and value.dtype.name in nested_values.DTYPES:
        sample = (
            value
            if value.nbytes <= SMALL_STATE_BYTES_MAX
            else value.flat[:: value.size // COMPARED_ITEMS_MAX]
        )
        return _Same(value), zlib.crc32(sample.tobytes())
    if depth == VARIABLE_DEPTH_MAX or not isinstance(value, (dict, *_CONTAINERS.values())):
        raise _NotPlain
    items: Any = value.items() if isinstance(value, dict) else value
    if len(items) > COMPARED_ITEMS_MAX:
        return (
            _Same(value),
            len(items),
            _mark(list(itertools.islice(items, _SAMPLES)), borrowed, depth + 1),
        )
    return type(value), [_mark(item, borrowed, depth + 1) for item in items]


def tensor_mark(tensor: Any) -> Any:
    """Changes with each write. A write through `.data` has no version, so it also has some
    values."""
    flat = tensor.detach().reshape(-1)
    samples = repr(flat[:: max(len(flat) // _SAMPLES, 1)].tolist())
    return _Same(tensor), tensor.is_inference() or tensor._version, samples


def is_dense(tensor: Any) -> bool:
    """Returns whether this process has all its values, in one block of memory."""
    return tensor.layout == torch.strided and not (
        is_sharded(tensor) or tensor.is_meta or tensor.is_complex()
    )


def address(tensor: Any) -> int:
    """Returns the address of a dense tensor's storage. An empty one has none: -1."""
    return int(tensor.untyped_storage().data_ptr()) or -1


def is_array(value: Any) -> bool:
    return torch.is_tensor(value) or isinstance(value, np.ndarray)


def arrays(value: Any) -> List[Any]:
    """Returns the arrays of a plain value, without single numbers. Of a long container, it reads
    samples."""
    if is_array(value):
        return [value] if value.ndim else []
    if isinstance(value, _ATOMS):
        return []
    items = itertools.islice(
        value.values() if isinstance(value, dict) else value, COMPARED_ITEMS_MAX
    )
    return [array for item in items for array in arrays(item)]


def pack(value: Any) -> Snapshot:
    """Returns a copy as a file. Raises TensorFileError if the value isn't plain."""
    return Snapshot.copy_of(nested_values.to_file(storable(value), {}))


def unpack(file: Snapshot) -> Any:
    return restored(nested_values.unpack(bytes(file))[0])


def storable(value: Any) -> Any:
    """Returns a form for `nested_values`, which keeps the devices of tensors and the kinds of
    containers."""
    with gpu_copies.Batch() as batch:
        return _storable(value, batch)


def _storable(value: Any, batch: gpu_copies.Batch) -> Any:
    if torch.is_tensor(value):
        wide = batch.to_host(value, torch.float32) if value.dtype == torch.bfloat16 else value
        return "tensor", wide, str(value.dtype).split(".")[1], value.device.type
    if isinstance(value, dict):
        return "dict", {key: _storable(item, batch) for key, item in value.items()}
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return (
            "namedtuple",
            [_storable(item, batch) for item in value],
            type(value).__name__,
            list(value._fields),
        )
    kind = next((name for name, each in _CONTAINERS.items() if isinstance(value, each)), None)
    return value if kind is None else (kind, [_storable(item, batch) for item in value])


def restored(stored: Any) -> Any:
    """Undoes `storable`."""
    if not isinstance(stored, tuple):
        return stored
    kind, content, *rest = stored
    if kind == "tensor":
        return content.to(rest[1], getattr(torch, rest[0]))
    if kind == "dict":
        return {key: restored(item) for key, item in content.items()}
    if kind == "namedtuple":
        return collections.namedtuple(*rest)(*map(restored, content))
    return _CONTAINERS[kind](map(restored, content))


def like(old: Any, new: Any) -> Any:
    """Gives a restored container the class of the one that it replaces, such as a `defaultdict`."""
    if (
        isinstance(old, tuple)
        and isinstance(new, tuple)
        and hasattr(old, "_make")
        and len(old) == len(new)
    ):
        return type(old)(*new)
    if not (isinstance(old, (dict, collections.deque)) and isinstance(old, type(new))):
        return new
    found: Any = copy.copy(old)
    found.clear()
    fill(found, new)
    return found


def fill(old: Any, new: Any) -> bool:
    """Replaces the content of a container or an array, if `new` fits. Returns whether it did."""
    if torch.is_tensor(old) and torch.is_tensor(new) and old.shape == new.shape:
        old.detach().copy_(new)
    elif isinstance(old, np.ndarray) and isinstance(new, np.ndarray) and old.shape == new.shape:
        old[...] = new
    elif isinstance(old, dict) and isinstance(new, dict):
        kept = {
            key: old[key]
            for key in new
            if key in old and not is_array(old[key]) and fill(old[key], new[key])
        }
        old.clear()
        for key, item in new.items():
            old[key] = kept.get(key, item)
    elif isinstance(old, (list, set, collections.deque)) and isinstance(old, type(new)):
        old.clear()
        (old.update if isinstance(old, set) else old.extend)(new)
    else:
        return False
    return True
