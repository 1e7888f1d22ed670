"""Identifies a call in all runs of a script.

Its pickle can't do that. It has the order of sets, random ids of classes, the addresses of tensors
and the line numbers of code.
"""

from __future__ import annotations

import hashlib
import pickle
import re
import sys
import types
import warnings
from typing import Any, TypeVar

from ._pickling import Pickler

_CODE_FIELDS = [
    f"co_{name}"
    for name in (
        "code consts names varnames freevars cellvars argcount posonlyargcount kwonlyargcount flags"
    ).split()
] + ["co_exceptiontable"]
_CLASS_ID = re.compile("[0-9a-f]{32}")

# The pickle of a tensor has such a storage.
warnings.filterwarnings("ignore", "TypedStorage is deprecated", module=__name__)


class _Hasher(Pickler):
    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        super().__init__(types.SimpleNamespace(write=self.hash.update), 5, self._add_buffer)

    def _add_buffer(self, buffer: pickle.PickleBuffer) -> bool:
        self.hash.update(hashlib.sha256(buffer.raw()).digest())
        return False

    def persistent_id(self, value: Any) -> Any:
        kind = type(value)
        if kind is str:
            # A pickle shows whether two equal texts are one object.
            return value.encode(errors="surrogatepass")
        if kind is set or kind is frozenset:
            return kind.__name__, sorted(map(fingerprint, value))
        if kind is TypeVar:
            return "TypeVar", value.__name__
        if kind.__name__ == "CallbackContext" and kind.__module__.startswith("sklearn."):
            # It reports progress, and has a random id and the time.
            return (kind.__name__,)
        if kind is types.CodeType:
            return [getattr(value, name, None) for name in _CODE_FIELDS]
        if (
            kind.__name__ in ("TypedStorage", "UntypedStorage")
            and kind.__module__ == "torch.storage"
        ):
            torch = sys.modules["torch"]
            data = torch.empty(0, dtype=torch.uint8).set_(value.untyped().cpu())
            return str(getattr(value, "dtype", "")), hashlib.sha256(data.numpy()).digest()
        return None

    def reducer_override(self, value: Any) -> Any:
        reduced = super().reducer_override(value)
        if isinstance(value, type) and reduced is not NotImplemented:
            arguments = tuple(
                it for it in reduced[1] if not (isinstance(it, str) and _CLASS_ID.fullmatch(it))
            )
            return (reduced[0], (value.__name__, *arguments), *reduced[2:])
        if isinstance(value, types.FunctionType) and reduced is not NotImplemented:
            # The path by which the script was started. It still counts if the function reads it.
            reduced[1][1].pop("__file__", None)
        return reduced


def fingerprint(value: Any) -> str:
    """Returns 128 bits that differ for different values, in hexadecimal digits. Of a function that
    a module has, only the name counts."""
    hasher = _Hasher()
    hasher.dump(value)
    return hasher.hash.hexdigest()[:32]
