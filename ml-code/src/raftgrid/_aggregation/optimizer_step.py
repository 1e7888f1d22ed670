"""One step of each optimizer, with the same bits as the crate `aggregation`.

The formulas are in `optimizer`.

Settings are rounded to the dtype of the tensor. Then each operation is computed and rounded in this
dtype.
"""

from __future__ import annotations

import math
from typing import AbstractSet, Dict, List, Mapping, Optional, Tuple

import numpy as np

from .._common.portable_math import power
from .._tensors.hyperparameters import TensorSettings
from .._tensors.tensor_file import Params, canonical_names
from ..errors import RaftgridError
from ..optimizer import SGD, Adam, AdamW, DiLoCo, FedAdam, FedAvg, Optimizer
from .combinations import l2_norm

MOMENTUM_PREFIX = "momentum/"
FIRST_MOMENT_PREFIX = "first_moment/"
SECOND_MOMENT_PREFIX = "second_moment/"
STEP_NAME = "step"
_NORM_OFFSET = 1e-6

_Result = Tuple[np.ndarray, List[np.ndarray]]
"""A tensor and its slots after a step."""


def server_step(
    optimizer: Optimizer,
    params: Params,
    combined: Params,
    state: Params,
    changes: AbstractSet[str] = frozenset(),
    settings: Optional[Mapping[str, TensorSettings]] = None,
) -> Tuple[Params, Params]:
    """Returns the parameters and the optimizer's state after a step.

    combined: the combined gradients of the round.
    state: tensors with the names of their parameters and a prefix. Empty before the first step.
    changes: names for which `combined` has a change. It is subtracted, and the state stays the
        same.
    settings: for each tensor. They replace those of `optimizer`.
    """
    names = canonical_names(params)
    own = _settings_of(optimizer)
    is_adam = isinstance(optimizer, (Adam, AdamW))
    settings = (
        _clipped(settings, {name: combined[name] for name in names if name not in changes})
        if settings
        else {}
    )
    starts = _slots_of(optimizer, own)
    steps = np.array(state[STEP_NAME]) if is_adam and state else np.zeros(len(names))
    params_next: Params = {}
    state_next: Params = {STEP_NAME: steps} if is_adam else {}
    with np.errstate(all="ignore"):
        for number, name in enumerate(names):
            p = params[name]
            row = settings.get(name, own)
            slots = [
                state[prefix + name] if state else np.full_like(p, start)
                for prefix, start in starts.items()
            ]
            if any(slot.shape != p.shape for slot in slots):
                raise RaftgridError(
                    f"the optimizer's state belongs to another model: tensor `{name}`"
                )
            g = p.dtype.type(row.scale) * combined[name]
            if name in changes:
                p = p - combined[name]
            elif is_adam:
                p, slots = _adam(
                    row,
                    p,
                    g,
                    slots,
                    int(steps[number]) + 1,
                    is_decoupled=isinstance(optimizer, AdamW),
                )
                steps[number] += p.size > 0
            else:
                p, slots = (_fedadam if isinstance(optimizer, FedAdam) else _sgd)(row, p, g, slots)
            params_next[name] = np.asarray(p)
            state_next.update(
                {prefix + name: np.asarray(slot) for prefix, slot in zip(starts, slots)}
            )
    return params_next, state_next


def _settings_of(optimizer: Optimizer) -> TensorSettings:
    if isinstance(optimizer, (Adam, AdamW)):
        return TensorSettings(
            optimizer.lr, optimizer.weight_decay, optimizer.beta1, optimizer.beta2, optimizer.eps
        )
    if isinstance(optimizer, FedAdam):
        return TensorSettings(optimizer.lr, 0.0, optimizer.beta1, optimizer.beta2, optimizer.tau)
    if isinstance(optimizer, SGD):
        return TensorSettings(
            optimizer.lr, optimizer.weight_decay, optimizer.momentum, nesterov=optimizer.nesterov
        )
    if isinstance(optimizer, FedAvg):
        return TensorSettings(1.0)
    return TensorSettings(
        optimizer.lr, beta1=optimizer.momentum, nesterov=isinstance(optimizer, DiLoCo)
    )


def _slots_of(optimizer: Optimizer, own: TensorSettings) -> Dict[str, float]:
    """Returns the prefixes of the state's tensors, with their first values."""
    if isinstance(optimizer, (Adam, AdamW, FedAdam)):
        second = own.eps * own.eps if isinstance(optimizer, FedAdam) else 0.0
        return {FIRST_MOMENT_PREFIX: 0.0, SECOND_MOMENT_PREFIX: second}
    return {MOMENTUM_PREFIX: 0.0} if own.beta1 else {}


def _clipped(
    settings: Mapping[str, TensorSettings], gradients: Params
) -> Dict[str, TensorSettings]:
    divisor = (
        l2_norm({name: g for name, g in gradients.items() if settings[name].clip_norm})
        + _NORM_OFFSET
    )
    return {
        name: row._replace(scale=row.scale * min(row.clip_norm / divisor, 1.0))
        if row.clip_norm
        else row
        for name, row in settings.items()
    }


def _sgd(row: TensorSettings, p: np.ndarray, g: np.ndarray, slots: List[np.ndarray]) -> _Result:
    T = p.dtype.type
    d = g + T(row.weight_decay) * p if row.weight_decay else g
    update = d
    if slots:
        slots = [T(row.beta1) * slots[0] + d]
        update = d + T(row.beta1) * slots[0] if row.nesterov else slots[0]
    return p - T(row.lr) * update, slots


def _adam(
    row: TensorSettings,
    p: np.ndarray,
    g: np.ndarray,
    slots: List[np.ndarray],
    step: int,
    is_decoupled: bool,
) -> _Result:
    T = p.dtype.type
    if row.weight_decay and is_decoupled:
        p = p * T(1.0 - row.lr * row.weight_decay)
    elif row.weight_decay:
        g = g + T(row.weight_decay) * p
    m, v = _moments(row, g, slots)
    root = np.sqrt(v) / T(math.sqrt(1.0 - power(row.beta2, step))) + T(row.eps)
    return p - T(row.lr / (1.0 - power(row.beta1, step))) * (m / root), [m, v]


def _fedadam(
    row: TensorSettings, p: np.ndarray, delta: np.ndarray, slots: List[np.ndarray]
) -> _Result:
    T = p.dtype.type
    m, v = _moments(row, delta, slots)
    return p - T(row.lr) * (m / (np.sqrt(v) + T(row.eps))), [m, v]


def _moments(
    row: TensorSettings, g: np.ndarray, slots: List[np.ndarray]
) -> Tuple[np.ndarray, np.ndarray]:
    T = g.dtype.type
    (m, v) = slots
    return T(row.beta1) * m + T(1.0 - row.beta1) * g, T(row.beta2) * v + T(1.0 - row.beta2) * (
        g * g
    )
