"""One step of each optimizer, with the same bits as the crate `aggregation`.

The formulas are in `optimizer`.

Settings are rounded to the dtype of the tensor. Then each operation is computed and rounded in this
dtype.
"""

from __future__ import annotations

import math
from typing import AbstractSet, Tuple, Union

import numpy as np

from .._common.portable_math import power
from .._tensors.tensor_file import Params
from ..errors import RaftgridError
from ..optimizer import SGD, Adam, AdamW, DiLoCo, FedAdam, FedAvg, FedAvgM, Optimizer

MOMENTUM_PREFIX = "momentum/"
FIRST_MOMENT_PREFIX = "first_moment/"
SECOND_MOMENT_PREFIX = "second_moment/"
STEP_NAME = "step"

Step = Tuple[Params, Params]


def server_step(
    optimizer: Optimizer, params: Params, combined: Params, state: Params, changes: AbstractSet[str] = frozenset()
) -> Step:
    """Returns the parameters and the optimizer's state after a step.

    combined: the combined gradients of the round.
    state: tensors with the names of their parameters and a prefix. Empty before the first step.
    changes: names for which `combined` has a change. It is subtracted, and the state stays the same.
    """
    if isinstance(optimizer, (Adam, AdamW)):
        params_next, state_next = adam_step(optimizer, params, combined, state)
    elif isinstance(optimizer, FedAdam):
        params_next, state_next = fedadam_step(optimizer, params, combined, state)
    else:
        params_next, state_next = sgd_step(_as_sgd(optimizer), params, combined, state)
    for name in changes:
        with np.errstate(all="ignore"):
            params_next[name] = np.asarray(params[name] - combined[name])
        for prefix in (MOMENTUM_PREFIX, FIRST_MOMENT_PREFIX, SECOND_MOMENT_PREFIX):
            if prefix + name in state_next:
                start = 0.0
                if isinstance(optimizer, FedAdam) and prefix == SECOND_MOMENT_PREFIX:
                    start = optimizer.tau * optimizer.tau
                state_next[prefix + name] = state[prefix + name] if state else np.full_like(params[name], start)
    return params_next, state_next


def _as_sgd(optimizer: Union[SGD, FedAvg, FedAvgM, DiLoCo]) -> SGD:
    if isinstance(optimizer, SGD):
        return optimizer
    if isinstance(optimizer, FedAvg):
        return SGD(1.0)
    return SGD(optimizer.lr, optimizer.momentum, nesterov=isinstance(optimizer, DiLoCo))


def sgd_step(sgd: SGD, params: Params, mean: Params, state: Params) -> Step:
    params_next: Params = {}
    state_next: Params = {}
    with np.errstate(all="ignore"):
        for name, p in params.items():
            scalar = p.dtype.type
            lr, momentum, decay = scalar(sgd.lr), scalar(sgd.momentum), scalar(sgd.weight_decay)
            d = mean[name]
            if sgd.weight_decay != 0.0:
                d = d + decay * p
            update = d
            if sgd.momentum != 0.0:
                before = state.get(MOMENTUM_PREFIX + name)
                velocity = momentum * (np.zeros_like(p) if before is None else before) + d
                state_next[MOMENTUM_PREFIX + name] = np.asarray(velocity, dtype=p.dtype)
                update = d + momentum * velocity if sgd.nesterov else velocity
            params_next[name] = np.asarray(p - lr * update, dtype=p.dtype)
    return params_next, state_next


def adam_step(adam: Union[Adam, AdamW], params: Params, mean: Params, state: Params) -> Step:
    # The state has both moments, and the number of steps.
    step = 1 + (int(state[STEP_NAME]) if state else 0)
    rate = adam.lr / (1.0 - power(adam.beta1, step))
    correction = math.sqrt(1.0 - power(adam.beta2, step))
    params_next: Params = {}
    state_next: Params = {STEP_NAME: np.asarray(float(step))}
    with np.errstate(all="ignore"):
        for name, p in params.items():
            T = p.dtype.type
            g = mean[name]
            if adam.weight_decay != 0.0:
                if isinstance(adam, AdamW):
                    p = p * T(1.0 - adam.lr * adam.weight_decay)
                else:
                    g = g + T(adam.weight_decay) * p
            m, v = _moments(adam.beta1, adam.beta2, name, g, state, 0.0)
            root = np.sqrt(v) / T(correction) + T(adam.eps)
            params_next[name] = np.asarray(p - T(rate) * (m / root))
            state_next[FIRST_MOMENT_PREFIX + name], state_next[SECOND_MOMENT_PREFIX + name] = m, v
    return params_next, state_next


def fedadam_step(fedadam: FedAdam, params: Params, delta: Params, state: Params) -> Step:
    # The state has both moments. The second one starts at tau squared.
    params_next: Params = {}
    state_next: Params = {}
    with np.errstate(all="ignore"):
        for name, p in params.items():
            T = p.dtype.type
            m, v = _moments(fedadam.beta1, fedadam.beta2, name, delta[name], state, fedadam.tau * fedadam.tau)
            params_next[name] = np.asarray(p - T(fedadam.lr) * (m / (np.sqrt(v) + T(fedadam.tau))))
            state_next[FIRST_MOMENT_PREFIX + name], state_next[SECOND_MOMENT_PREFIX + name] = m, v
    return params_next, state_next


def _moments(
    beta1: float, beta2: float, name: str, g: np.ndarray, state: Params, second_start: float
) -> Tuple[np.ndarray, np.ndarray]:
    T = g.dtype.type
    m = state[FIRST_MOMENT_PREFIX + name] if state else np.zeros_like(g)
    v = state[SECOND_MOMENT_PREFIX + name] if state else np.full_like(g, T(second_start))
    if m.shape != g.shape or v.shape != g.shape:
        raise RaftgridError(f"the optimizer's state belongs to another model: tensor `{name}`")
    m = T(beta1) * m + T(1.0 - beta1) * g
    v = T(beta2) * v + T(1.0 - beta2) * (g * g)
    return np.asarray(m), np.asarray(v)
