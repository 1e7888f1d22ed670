"""What a loop takes its batches from. A batch depends only on its shard, its epoch and its
number."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from typing import Any, Iterable, Iterator, NamedTuple, Optional

import numpy as np
import torch

from .._trainer.data_rows import RowSpan
from .._trainer.loop_states import Files
from ..job import Job
from ..seeds import Seed, new_secret, seed_generators, shard_seed

ORDER, LOADING, COMPUTING, BETWEEN_EPOCHS = range(4)
"""What a seed is for."""


class Position(NamedTuple):
    """The next batch of a shard."""

    shard: int
    epoch: int
    number: int


class Batch(NamedTuple):
    value: Any
    weight: int
    """Its rows, or 1 if they are unknown. 0: it repeats a batch, because the shard's part has
    ended."""
    is_last: bool
    """Of its epoch."""
    span: Optional[RowSpan] = None
    """What the audit counts."""


class Source(ABC):
    """Splits data among the shards. All have the same number of batches in an epoch.

    rows: the dataset, or what stands for it.
    """

    def __init__(self, job: Job, rows: Any) -> None:
        self.job = job
        self.rows = rows
        self.length: Optional[int] = None
        """Batches of each shard in an epoch. None: unknown."""

    @abstractmethod
    def epoch(self, start: Position) -> Iterator[Batch]:
        """Yields the rest of an epoch. The caller may leave it at any time."""

    def position_of(self, shard: int, cursor: int) -> Optional[Position]:
        """Returns where a shard continues that has used so many rows. None if no rows are
        counted."""
        return None

    def avoid_single_rows(self) -> None:  # noqa: B027
        """Makes a last batch with one row repeat another row, because a batch norm needs two."""

    def close(self) -> None:  # noqa: B027
        """Ends the workers of loaders. If the garbage collector did it, it would wait seconds for
        each."""

    def save(self) -> Files:
        """Returns what lets another process find the next batch quickly."""
        return {}

    def restore(self, files: Files) -> None:  # noqa: B027
        """Takes the state of the loop before a step."""


class Numbers(Source):
    """The same numbers for all shards, for a loop that gets its data itself."""

    def __init__(self, job: Job, numbers: range) -> None:
        super().__init__(job, None)
        self._numbers = numbers
        self.length = len(numbers)

    def epoch(self, start: Position) -> Iterator[Batch]:
        return (Batch(each, 1, each == self._numbers[-1]) for each in self._numbers[start.number :])


def seed_of(job: Job, purpose: int, *numbers: int) -> Seed:
    """Returns a seed that depends only on the job's seed and the arguments. In a private job, it is
    secret."""
    if job.is_private:
        return new_secret()
    seed = shard_seed(job.seed, purpose, 0xFFFFFFFF)
    for number in numbers:
        seed = shard_seed(seed, number, purpose)
    return seed


def reseed(seed: Seed, generators: Iterable[Any] = ()) -> None:
    """Seeds the global generators of random numbers, and those of the script."""
    seed_generators(seed)
    for each in generators:
        own = (
            int.from_bytes(new_secret()[:8], "little") >> 1
            if isinstance(seed, bytes)
            else random.getrandbits(63)
        )
        if isinstance(each, torch.Generator):
            each.manual_seed(own)
        elif isinstance(each, np.random.Generator):
            each.bit_generator.state = type(each.bit_generator)(own).state
        elif isinstance(each, (random.Random, np.random.RandomState)):
            each.seed(own % 2**32)
