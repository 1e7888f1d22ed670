"""One step of each optimizer, with the same bits as the crate `aggregation`.

The formulas are in `optimizer`.

Settings are rounded to the dtype of the tensor. Then each operation is computed and rounded in this
dtype.
"""

from __future__ import annotations

import math
from collections.abc import Set
from typing import NamedTuple

import numpy as np

from .._common.portable_math import power
from .._tensors.tensor_file import Params, canonical_names
from ..errors import RaftgridError
from ..optimizer import SGD, Adam, AdamW, Average, DiLoCo, FedAdam, FedAvg, Optimizer

MOMENTUM_PREFIX = "momentum/"
FIRST_MOMENT_PREFIX = "first_moment/"
SECOND_MOMENT_PREFIX = "second_moment/"
STEP_NAME = "step"

_Result = tuple[np.ndarray, list[np.ndarray]]
"""A tensor and its slots after a step."""


class _Settings(NamedTuple):
    """The settings of all optimizers in one form."""

    lr: float
    weight_decay: float = 0.0
    beta1: float = 0.0
    """Also the momentum of SGD."""
    beta2: float = 0.0
    eps: float = 0.0
    nesterov: bool = False


def server_step(
    optimizer: Optimizer,
    params: Params,
    combined: Params,
    state: Params,
    changes: Set[str] = frozenset(),
) -> tuple[Params, Params]:
    """Returns the parameters and the optimizer's state after a step.

    combined: the combined gradients of the round.
    state: tensors with the names of their parameters and a prefix. Empty before the first step.
    changes: names for which `combined` has a change. It is subtracted, and the state stays the
        same.
    """
    names = canonical_names(params)
    own = _settings_of(optimizer)
    is_adam = isinstance(optimizer, (Adam, AdamW))
    starts = _slots_of(optimizer, own)
    steps = np.array(state[STEP_NAME]) if is_adam and state else np.zeros(len(names))
    params_next: Params = {}
    state_next: Params = {STEP_NAME: steps} if is_adam else {}
    with np.errstate(all="ignore"):
        for number, name in enumerate(names):
            p = params[name]
            slots = [
                state[prefix + name] if state else np.full_like(p, start)
                for prefix, start in starts.items()
            ]
            if any(slot.shape != p.shape for slot in slots):
                raise RaftgridError(
                    f"the optimizer's state belongs to another model: tensor `{name}`"
                )
            g = combined[name]
            if name in changes:
                p = p - combined[name]
            elif isinstance(optimizer, Average):
                p = g
            elif is_adam:
                p, slots = _adam(
                    own,
                    p,
                    g,
                    slots,
                    int(steps[number]) + 1,
                    is_decoupled=isinstance(optimizer, AdamW),
                )
                steps[number] += p.size > 0
            else:
                p, slots = (_fedadam if isinstance(optimizer, FedAdam) else _sgd)(own, p, g, slots)
            params_next[name] = np.asarray(p)
            state_next.update(
                {prefix + name: np.asarray(slot) for prefix, slot in zip(starts, slots)}
            )
    return params_next, state_next


def _settings_of(optimizer: Optimizer) -> _Settings:
    if isinstance(optimizer, (Adam, AdamW)):
        return _Settings(
            optimizer.lr, optimizer.weight_decay, optimizer.beta1, optimizer.beta2, optimizer.eps
        )
    if isinstance(optimizer, FedAdam):
        return _Settings(optimizer.lr, 0.0, optimizer.beta1, optimizer.beta2, optimizer.tau)
    if isinstance(optimizer, SGD):
        return _Settings(
            optimizer.lr, optimizer.weight_decay, optimizer.momentum, nesterov=optimizer.nesterov
        )
    if isinstance(optimizer, (Average, FedAvg)):
        return _Settings(1.0)
    return _Settings(optimizer.lr, beta1=optimizer.momentum, nesterov=isinstance(optimizer, DiLoCo))


def _slots_of(optimizer: Optimizer, own: _Settings) -> dict[str, float]:
    """Returns the prefixes of the state's tensors, with their first values."""
    if isinstance(optimizer, (Adam, AdamW, FedAdam)):
        second = own.eps * own.eps if isinstance(optimizer, FedAdam) else 0.0
        return {FIRST_MOMENT_PREFIX: 0.0, SECOND_MOMENT_PREFIX: second}
    return {MOMENTUM_PREFIX: 0.0} if own.beta1 else {}


def _sgd(settings: _Settings, p: np.ndarray, g: np.ndarray, slots: list[np.ndarray]) -> _Result:
    T = p.dtype.type
    d = g + T(settings.weight_decay) * p if settings.weight_decay else g
    update = d
    if slots:
        slots = [T(settings.beta1) * slots[0] + d]
        update = d + T(settings.beta1) * slots[0] if settings.nesterov else slots[0]
    return p - T(settings.lr) * update, slots


def _adam(
    settings: _Settings,
    p: np.ndarray,
    g: np.ndarray,
    slots: list[np.ndarray],
    step: int,
    is_decoupled: bool,
) -> _Result:
    T = p.dtype.type
    if settings.weight_decay and is_decoupled:
        p = p * T(1.0 - settings.lr * settings.weight_decay)
    elif settings.weight_decay:
        g = g + T(settings.weight_decay) * p
    m, v = _moments(settings, g, slots)
    root = np.sqrt(v) / T(math.sqrt(1.0 - power(settings.beta2, step))) + T(settings.eps)
    return p - T(settings.lr / (1.0 - power(settings.beta1, step))) * (m / root), [m, v]


def _fedadam(
    settings: _Settings, p: np.ndarray, delta: np.ndarray, slots: list[np.ndarray]
) -> _Result:
    T = p.dtype.type
    m, v = _moments(settings, delta, slots)
    return p - T(settings.lr) * (m / (np.sqrt(v) + T(settings.eps))), [m, v]


def _moments(
    settings: _Settings, g: np.ndarray, slots: list[np.ndarray]
) -> tuple[np.ndarray, np.ndarray]:
    T = g.dtype.type
    (m, v) = slots
    return T(settings.beta1) * m + T(1.0 - settings.beta1) * g, T(settings.beta2) * v + T(
        1.0 - settings.beta2
    ) * (g * g)
