"""A gradient before its subtraction and its encoding, which the worker does on all cores
(decision 0089)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from . import gradient_encoding, tensor_file
from .tensor_file import Delta, File, Params, Values


class RawGradient(NamedTuple):
    file: File
    """A tensor file. It may refer to the arrays of the script."""
    bits: int = 32
    """Of each float32 value in the gradient."""
    model: Params | None = None
    """That of the step, if the file has new values, which must be subtracted from the model's."""

    @classmethod
    def of(cls, values: Values, bits: int, model: Params) -> RawGradient:
        """`model` is that of the step, or empty. Raises TensorFileError."""
        new_values = _new_values(values, model)
        if new_values is None:
            return cls(tensor_file.to_file(values), bits)
        return cls(tensor_file.to_file(new_values), bits, model)

    @classmethod
    def unchanged(cls, names: Iterable[str]) -> RawGradient:
        """Returns a gradient that changes none of these tensors."""
        return cls(tensor_file.to_file(gradient_encoding.unchanged(names)))

    @property
    def is_encoded(self) -> bool:
        """Whether `file` is the gradient already."""
        return self.bits == 32 and self.model is None

    def encode(self) -> File:
        """Returns the file that a worker would make. Raises TensorFileError."""
        if self.is_encoded:
            return self.file
        model = self.model or {}
        values: dict[str, np.ndarray | Delta] = {
            name: Delta(model[name], array) if name in model else array
            for name, array in tensor_file.from_bytes(bytes(self.file)).items()
        }
        return gradient_encoding.with_bits(values, self.bits)


def _new_values(values: Values, model: Params) -> Params | None:
    """Replaces each delta with its new values. Returns None unless there is a delta, and the deltas
    are exactly the tensors of the model, which they begin at."""
    new_values: Params = {}
    for name, value in values.items():
        before = value.before if isinstance(value, Delta) else None
        if before is not model.get(name):
            return None
        new_values[name] = value.after if isinstance(value, Delta) else value
    return None if model.keys().isdisjoint(values) else new_values
