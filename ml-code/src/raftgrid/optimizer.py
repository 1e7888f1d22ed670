"""Optimizers. They make the next model from the combined gradients of a round, in the control
plane. These classes have only their settings. `Job.init_model` takes them as `optimizer`.

SGD, Adam and AdamW take gradients, which `Step.push` sends. FedAvg, FedAvgM, FedAdam and DiLoCo
take the changes by local steps, which `Step.push_delta` sends.

The formulas hold for each element, in the dtype of its tensor. p is the parameter; g the combined
gradient or change; m and v are the optimizer's state, which starts at 0. All have the shape of p.

The classes raise ValueError for settings that are out of range. The control plane has the same
ranges.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, fields
from typing import Any

import numpy as np

from ._generated import ml_pb2


def _is_finite_float32(value: float) -> bool:
    return (
        math.isfinite(value) and abs(value) < 3.4028235677973366e38
    )  # from here on, float32 rounds to infinity


def _as_floats(settings: Any) -> None:
    for field in fields(settings):
        object.__setattr__(settings, field.name, float(getattr(settings, field.name)))


def _check_rate(lr: float) -> None:
    if not (lr > 0.0 and _is_finite_float32(lr)):
        raise ValueError(f"lr is {lr}, it must be above 0 and finite")


def _check_momentum(momentum: float) -> None:
    if not 0.0 < momentum < 1.0:
        raise ValueError(f"momentum is {momentum}, it must be above 0 and below 1")


def _check_decay(decay: float) -> None:
    if not (decay >= 0.0 and _is_finite_float32(decay)):
        raise ValueError(f"weight_decay is {decay}, it must be at least 0 and finite")


def _check_moments(beta1: float, beta2: float, name: str, epsilon: float) -> None:
    """Checks the float32 values, too: with a beta of 1 nothing would change, and with an epsilon of
    0 a step could divide 0 by 0."""
    if not (beta1 >= 0.0 and np.float32(beta1) < 1.0):
        raise ValueError(f"beta1 is {beta1}, it must be from 0 to below 1")
    if not (beta2 > 0.0 and np.float32(beta2) < 1.0):
        raise ValueError(f"beta2 is {beta2}, it must be above 0 and below 1")
    if not (_is_finite_float32(epsilon) and np.float32(epsilon) > 0.0):
        raise ValueError(f"{name} is {epsilon}, it must be above 0 and finite")


@dataclass(frozen=True)
class SGD:
    """Stochastic gradient descent with momentum, as in PyTorch with dampening 0::

        g = g + weight_decay * p
        v = momentum * v + g
        p = p - lr * (g + momentum * v if nesterov else v)

    Source of Nesterov's variant: Sutskever et al., "On the importance of initialization and
    momentum in deep learning", ICML 2013.
    """

    lr: float = 0.1
    """Learning rate; above 0."""
    momentum: float = 0.0
    """From 0 to below 1."""
    nesterov: bool = False
    """Nesterov's variant. It needs a momentum."""
    weight_decay: float = 0.0
    """At least 0."""

    def __post_init__(self) -> None:
        for name in ("lr", "momentum", "weight_decay"):
            object.__setattr__(self, name, float(getattr(self, name)))
        _check_rate(self.lr)
        if not 0.0 <= self.momentum < 1.0:
            raise ValueError(f"momentum is {self.momentum}, it must be from 0 to below 1")
        _check_decay(self.weight_decay)
        if self.nesterov and self.momentum == 0.0:
            raise ValueError("nesterov needs a momentum above 0")

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(
            algorithm="sgd",
            learning_rate=self.lr,
            momentum=self.momentum,
            nesterov=self.nesterov,
            weight_decay=self.weight_decay,
        )


@dataclass(frozen=True)
class Adam:
    """Adam, as in PyTorch. In step t, which starts at 1::

        g = g + weight_decay * p
        m = beta1 * m + (1 - beta1) * g
        v = beta2 * v + (1 - beta2) * g * g
        p = p - lr / (1 - beta1**t) * m / (sqrt(v) / sqrt(1 - beta2**t) + eps)

    Source: Kingma and Ba, "Adam: A Method for Stochastic Optimization", 2015, arXiv:1412.6980.
    """

    lr: float = 1e-3
    """Learning rate; above 0."""
    beta1: float = 0.9
    """From 0 to below 1."""
    beta2: float = 0.999
    """Above 0 and below 1."""
    eps: float = 1e-8
    """Above 0."""
    weight_decay: float = 0.0
    """At least 0."""

    def __post_init__(self) -> None:
        _as_floats(self)
        _check_rate(self.lr)
        _check_moments(self.beta1, self.beta2, "eps", self.eps)
        _check_decay(self.weight_decay)

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(
            algorithm="adam",
            learning_rate=self.lr,
            beta1=self.beta1,
            beta2=self.beta2,
            epsilon=self.eps,
            weight_decay=self.weight_decay,
        )


@dataclass(frozen=True)
class AdamW:
    """Adam with decoupled weight decay, as in PyTorch. First it sets
    `p = p * (1 - lr * weight_decay)`. Then it does a step of Adam without weight decay.

    Source: Loshchilov and Hutter, "Decoupled Weight Decay Regularization", 2019, arXiv:1711.05101.
    """

    lr: float = 1e-3
    """Learning rate; above 0."""
    beta1: float = 0.9
    """From 0 to below 1."""
    beta2: float = 0.999
    """Above 0 and below 1."""
    eps: float = 1e-8
    """Above 0."""
    weight_decay: float = 0.01
    """At least 0."""

    def __post_init__(self) -> None:
        _as_floats(self)
        _check_rate(self.lr)
        _check_moments(self.beta1, self.beta2, "eps", self.eps)
        _check_decay(self.weight_decay)

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(
            algorithm="adamw",
            learning_rate=self.lr,
            beta1=self.beta1,
            beta2=self.beta2,
            epsilon=self.eps,
            weight_decay=self.weight_decay,
        )


@dataclass(frozen=True)
class Average:
    """The mean of the shards' models: `p = g`. It is the default of `Run`. Trainers send their
    weights, and no changes. So unlike `FedAvg`, it changes no bit of a single shard's model.

    Source: Stich, "Local SGD Converges Fast and Communicates Little", 2019, arXiv:1805.09767.
    """

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(algorithm="average", learning_rate=1.0)


@dataclass(frozen=True)
class FedAvg:
    """Federated averaging: `p = p - g`. So the next model is the weighted mean of the models after
    the local steps.

    Source: McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized
    Data", 2017, arXiv:1602.05629.
    """

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(algorithm="fedavg", learning_rate=1.0)


@dataclass(frozen=True)
class FedAvgM:
    """Federated averaging with momentum::

        v = momentum * v + g
        p = p - lr * v

    Source: Hsu, Qi and Brown, "Measuring the Effects of Non-Identical Data Distribution for
    Federated Visual Classification", 2019, arXiv:1909.06335.
    """

    lr: float = 1.0
    """Learning rate; above 0."""
    momentum: float = 0.9
    """Above 0 and below 1."""

    def __post_init__(self) -> None:
        _as_floats(self)
        _check_rate(self.lr)
        _check_momentum(self.momentum)

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(algorithm="fedavgm", learning_rate=self.lr, momentum=self.momentum)


@dataclass(frozen=True)
class FedAdam:
    """Adam for the changes by local steps, without bias correction. v starts at tau**2::

        m = beta1 * m + (1 - beta1) * g
        v = beta2 * v + (1 - beta2) * g * g
        p = p - lr * m / (sqrt(v) + tau)

    Source: Reddi et al., "Adaptive Federated Optimization", 2021, arXiv:2003.00295.
    """

    lr: float = 0.01
    """Learning rate; above 0."""
    beta1: float = 0.9
    """From 0 to below 1."""
    beta2: float = 0.99
    """Above 0 and below 1."""
    tau: float = 1e-3
    """Above 0. A smaller value adapts the step more to each element."""

    def __post_init__(self) -> None:
        _as_floats(self)
        _check_rate(self.lr)
        _check_moments(self.beta1, self.beta2, "tau", self.tau)

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(
            algorithm="fedadam",
            learning_rate=self.lr,
            beta1=self.beta1,
            beta2=self.beta2,
            epsilon=self.tau,
        )


@dataclass(frozen=True)
class DiLoCo:
    """The outer optimizer of DiLoCo, Nesterov's momentum::

        v = momentum * v + g
        p = p - lr * (g + momentum * v)

    The defaults gave lower losses than the paper's in all our runs, which are short and small
    (docs/reference/benchmarks.md). The paper pretrains large models with lr=0.7 and momentum=0.9.

    A PyTorch loop takes it as `raftgrid.Run(model, optimizer, outer=raftgrid.DiLoCo())`.

    Source: Douillard et al., "DiLoCo: Distributed Low-Communication Training of Language Models",
    2023, arXiv:2311.08105.
    """

    lr: float = 1.0
    """Learning rate; above 0."""
    momentum: float = 0.5
    """Above 0 and below 1."""

    def __post_init__(self) -> None:
        _as_floats(self)
        _check_rate(self.lr)
        _check_momentum(self.momentum)

    def to_proto(self) -> ml_pb2.Optimizer:
        """Returns the setting of the job."""
        return ml_pb2.Optimizer(
            algorithm="diloco", learning_rate=self.lr, momentum=self.momentum, nesterov=True
        )


Optimizer = SGD | Adam | AdamW | Average | FedAvg | FedAvgM | FedAdam | DiLoCo
