"""The optimizer's settings for one round, which a gradient may bring along (decision 0072).

They are a float64 tensor with one row for each tensor of the model, in canonical order. The crate
`aggregation` describes them.
"""

from __future__ import annotations

from typing import Dict, Mapping, NamedTuple

import numpy as np

from ..errors import TensorFileError
from .tensor_file import canonical_names

NAME = "raftgrid/hyperparameters"


class TensorSettings(NamedTuple):
    """One row. An algorithm ignores the settings that it doesn't have."""

    lr: float = 0.0
    weight_decay: float = 0.0
    beta1: float = 0.0
    """The momentum of SGD."""
    beta2: float = 0.0
    eps: float = 0.0
    nesterov: float = 0.0
    clip_norm: float = 0.0
    """Limits the norm of the combined gradients of all tensors that have a limit. 0: none."""
    scale: float = 1.0
    """Multiplies the combined gradient."""


def to_array(model: Mapping[str, np.ndarray], settings: Mapping[str, TensorSettings]) -> np.ndarray:
    """Tensors without settings must have no gradient."""
    return np.array(
        [settings.get(name, TensorSettings()) for name in canonical_names(model)], np.float64
    )


def from_array(model: Mapping[str, np.ndarray], table: np.ndarray) -> Dict[str, TensorSettings]:
    """Raises TensorFileError for a wrong shape or value."""
    if table.dtype != np.float64 or table.shape != (len(model), len(TensorSettings._fields)):
        raise TensorFileError(
            "the hyperparameters must be F64, with a row of 8 values for each tensor of the model"
        )
    found = {
        name: TensorSettings(*row) for name, row in zip(canonical_names(model), table.tolist())
    }
    for name, row in found.items():
        if (
            not all(0.0 <= value <= np.finfo(np.float32).max for value in row)
            or max(row.beta1, row.beta2) >= 1.0
        ):
            raise TensorFileError(
                f"the hyperparameters of tensor `{name}` must be finite and at least 0, "
                "and its betas below 1"
            )
    return found
