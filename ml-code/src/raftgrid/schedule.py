"""Learning-rate schedules. In each round, the learning rate is multiplied with a factor that
depends only on the round. `Job.init_model` takes these classes as `schedule`.

They raise ValueError for settings that are out of range. The control plane has the same ranges, and
computes the same bits.

Source of the warm-up: Goyal et al., "Accurate, Large Minibatch SGD: Training ImageNet in 1 Hour",
2017, arXiv:1706.02677.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar

from ._common.portable_math import cos, power
from ._generated import ml_pb2


@dataclass(frozen=True)
class Constant:
    """The factor is 1."""

    warmup_rounds: int = 0
    """In the first rounds, the factor rises linearly: (round + 1) / warmup_rounds."""

    def __post_init__(self) -> None:
        _check_warmup(self.warmup_rounds)

    def factor(self, round: int) -> float:
        """Returns the factor of a round, from 0 to 1. The first round is 0."""
        return _warmup(round, self.warmup_rounds) if round < self.warmup_rounds else 1.0

    def to_proto(self) -> ml_pb2.LearningRateSchedule:
        """Returns the setting of the job."""
        return ml_pb2.LearningRateSchedule(kind="constant", warmup_rounds=self.warmup_rounds)


@dataclass(frozen=True)
class _Decay(ABC):
    """The factor falls from 1 to `final_factor`, and stays there."""

    _KIND: ClassVar[str]

    decay_rounds: int
    """Number of rounds from 1 to `final_factor`, after the warm-up; above 0."""
    final_factor: float = 0.0
    """From 0 to 1."""
    warmup_rounds: int = 0
    """See `Constant`."""

    def __post_init__(self) -> None:
        _check_warmup(self.warmup_rounds)
        if not 0 < self.decay_rounds < 2**64:
            raise ValueError(f"decay_rounds is {self.decay_rounds}, it must be above 0")
        if not 0.0 <= self.final_factor <= 1.0:
            raise ValueError(f"final_factor is {self.final_factor}, it must be from 0 to 1")

    def factor(self, round: int) -> float:
        """Returns the factor of a round, from 0 to 1. The first round is 0."""
        if round < self.warmup_rounds:
            return _warmup(round, self.warmup_rounds)
        after = round - self.warmup_rounds
        if after >= self.decay_rounds:
            return float(self.final_factor)
        return self.final_factor + (1.0 - self.final_factor) * self._height(
            float(after) / float(self.decay_rounds)
        )

    @abstractmethod
    def _height(self, progress: float) -> float:
        """Falls from 1 to 0 while `progress` rises from 0 to 1."""

    def to_proto(self) -> ml_pb2.LearningRateSchedule:
        """Returns the setting of the job."""
        return ml_pb2.LearningRateSchedule(
            kind=self._KIND,
            warmup_rounds=self.warmup_rounds,
            decay_rounds=self.decay_rounds,
            final_factor=self.final_factor,
        )


class Cosine(_Decay):
    """The factor falls along half a cosine from 1 to `final_factor`, and stays there.

    Source, with restarts: Loshchilov and Hutter, "SGDR: Stochastic Gradient Descent with Warm
    Restarts", 2017, arXiv:1608.03983.
    """

    _KIND = "cosine"

    def _height(self, progress: float) -> float:
        return 0.5 * (1.0 + cos(math.pi * progress))


class Linear(_Decay):
    """The factor falls along a straight line from 1 to `final_factor`, and stays there."""

    _KIND = "linear"

    def _height(self, progress: float) -> float:
        return 1.0 - progress


@dataclass(frozen=True)
class StepDecay:
    """The factor is multiplied with `step_factor` after every `step_rounds` rounds."""

    step_rounds: int
    """Number of rounds with the same factor, after the warm-up; above 0."""
    step_factor: float = 0.1
    """Above 0, at most 1."""
    warmup_rounds: int = 0
    """See `Constant`."""

    def __post_init__(self) -> None:
        _check_warmup(self.warmup_rounds)
        if not 0 < self.step_rounds < 2**64:
            raise ValueError(f"step_rounds is {self.step_rounds}, it must be above 0")
        if not 0.0 < self.step_factor <= 1.0:
            raise ValueError(f"step_factor is {self.step_factor}, it must be above 0 and at most 1")

    def factor(self, round: int) -> float:
        """Returns the factor of a round, from 0 to 1. The first round is 0."""
        if round < self.warmup_rounds:
            return _warmup(round, self.warmup_rounds)
        return power(float(self.step_factor), (round - self.warmup_rounds) // self.step_rounds)

    def to_proto(self) -> ml_pb2.LearningRateSchedule:
        """Returns the setting of the job."""
        return ml_pb2.LearningRateSchedule(
            kind="step",
            warmup_rounds=self.warmup_rounds,
            step_rounds=self.step_rounds,
            step_factor=self.step_factor,
        )


Schedule = Constant | Cosine | Linear | StepDecay


def _check_warmup(rounds: int) -> None:
    if not 0 <= rounds < 2**64:
        raise ValueError(f"warmup_rounds is {rounds}, it must be at least 0")


def _warmup(round: int, rounds: int) -> float:
    return float(round + 1) / float(rounds)
