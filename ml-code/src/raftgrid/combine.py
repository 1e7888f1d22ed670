"""Combines the gradients of a round into one. `Job.init_model` takes these classes as `combine`.

The result has the names, shapes and dtypes of one gradient.

They raise ValueError for settings that are out of range. The control plane has the same ranges.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from ._generated import ml_pb2


@dataclass(frozen=True)
class Combine:
    """A combination in the form that the job stores. Scripts use the classes below."""

    strategy: str = "mean"
    """mean, trimmed_mean or median. The last two work on each element, and ignore weights."""
    trim_fraction: float = 0.0
    """Share of the values that trimmed_mean leaves out at each end, rounded down; from 0 to below
    0.5."""
    clip_norm: float = 0.0
    """If above 0, gradients with a larger Euclidean norm are first scaled down to it."""

    def __post_init__(self) -> None:
        if self.strategy not in ("mean", "trimmed_mean", "median"):
            raise ValueError(
                f"strategy is {self.strategy!r}, it must be mean, trimmed_mean or median"
            )
        if not 0.0 <= self.trim_fraction < 0.5 or (
            self.trim_fraction and self.strategy != "trimmed_mean"
        ):
            raise ValueError(
                f"trim_fraction is {self.trim_fraction}, it must be from 0 to below 0.5, "
                "and only for trimmed_mean"
            )
        if not (self.clip_norm >= 0.0 and math.isfinite(self.clip_norm)):
            raise ValueError(f"clip_norm is {self.clip_norm}, it must be at least 0 and finite")

    def to_proto(self) -> ml_pb2.Combine:
        """Returns the setting of the job."""
        return ml_pb2.Combine(
            strategy=self.strategy, trim_fraction=self.trim_fraction, clip_norm=self.clip_norm
        )


@dataclass(frozen=True)
class Mean:
    """The mean, weighted with the `weight` of each gradient. This is the default."""

    def rule(self) -> Combine:
        """Returns the setting of the job."""
        return Combine("mean")


@dataclass(frozen=True)
class TrimmedMean:
    """The mean without the smallest and largest values, for each element. Ignores weights.

    Source: Yin et al., "Byzantine-Robust Distributed Learning: Towards Optimal Statistical Rates",
    2018, arXiv:1803.01498.
    """

    fraction: float = 0.1
    """Share of the values that is left out at each end, rounded down; from 0 to below 0.5."""

    def __post_init__(self) -> None:
        self.rule()

    def rule(self) -> Combine:
        """Returns the setting of the job."""
        return Combine("trimmed_mean", float(self.fraction))


@dataclass(frozen=True)
class Median:
    """The median of each element. With an even number of shards, the mean of the two middle values.
    Ignores weights. It has the same source as `TrimmedMean`."""

    def rule(self) -> Combine:
        """Returns the setting of the job."""
        return Combine("median")


@dataclass(frozen=True)
class Clipped:
    """Scales down each gradient whose Euclidean norm is above `norm`, and then combines them.

    Source: Pascanu, Mikolov and Bengio, "On the difficulty of training recurrent neural networks",
    2013, arXiv:1211.5063.
    """

    norm: float
    """Largest norm over all tensors of a gradient; above 0."""
    then: Mean | TrimmedMean | Median = field(default_factory=Mean)
    """Combines the scaled gradients."""

    def __post_init__(self) -> None:
        if not self.norm > 0.0:
            raise ValueError(f"norm is {self.norm}, it must be above 0")
        if not isinstance(self.then, (Mean, TrimmedMean, Median)):
            raise ValueError(f"then is {self.then!r}, it must be a Mean, TrimmedMean or Median")
        self.rule()

    def rule(self) -> Combine:
        """Returns the setting of the job."""
        inner = self.then.rule()
        return Combine(inner.strategy, inner.trim_fraction, float(self.norm))


Combination = Mean | TrimmedMean | Median | Clipped
