"""Splits a data set into shards, and notices if trainers have different ones."""

from __future__ import annotations

import itertools
import math
import os
import random
import zlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from torch.utils.data import DataLoader, Dataset, IterableDataset, SequentialSampler

from .._common.limits import SAMPLED_ROWS, SKETCHED_VALUES
from ..seeds import shard_seed
from . import _generators

_ROUNDING = 1e-6
"""Two kinds of processors may compute slightly different rows."""


class Rows(Dataset):
    """A shard's rows of a data set. The sizes of the shards differ by at most one.

    A script that reads them in order may need consecutive rows, as for a hidden state. Any other
    gets every S-th row, because a data set like an `ImageFolder` is sorted by class.

    total: the shards share so many of the first rows.
    consecutive: None lets `arrange` decide, unless the script has read all rows or `indices` by
        then. It may have made weights or labels that belong to these rows.
    """

    def __init__(
        self, dataset: Any, total: int, shard: int, num_shards: int, consecutive: bool | None
    ) -> None:
        self.dataset = dataset
        self._rows = partial(_rows, total, shard, num_shards)
        self._chosen = consecutive
        self._is_consecutive = isinstance(dataset, (list, tuple))
        self._is_arranged = False
        self._rows_read = 0

    def arrange(self, is_read_in_order: bool) -> None:
        has_read_all = not self._is_arranged and self._rows_read >= len(self)
        if has_read_all and self._chosen is None:
            self._chosen = self._is_consecutive
        self._is_consecutive = is_read_in_order
        self._is_arranged = True

    @property
    def indices(self) -> range:
        """The numbers of the rows in `dataset`, as in a `Subset`."""
        return self._read(len(self))

    def __len__(self) -> int:
        return len(self._rows(are_consecutive=True))

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            rows = self._read(len(range(len(self))[index]))[index]
            return self.dataset[rows.start : rows.stop : rows.step]
        if isinstance(index, list):
            rows = self._read(len(index))
            return self.dataset[[rows[each] for each in index]]
        return self.dataset[self._read(1)[index]]

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        return torch.utils.data.Subset(self.dataset, self._read(len(indices))).__getitems__(indices)

    def _read(self, count: int) -> range:
        self._rows_read += count
        return self._rows(self._is_consecutive if self._chosen is None else self._chosen)


class Stream(IterableDataset):
    """Every S-th row of a stream. Each shard reads all of it, with the same random numbers."""

    def __init__(self, dataset: Any, shard: int, num_shards: int, is_even: bool = False) -> None:
        self.dataset = dataset
        self.seed = 0
        """Of the global generators while the next pass reads the stream."""
        self._is_even = is_even
        self._shard = shard
        self._num_shards = num_shards
        self._first_row = torch.tensor(math.nan, dtype=torch.float64, device="cpu").share_memory_()
        """A loader's worker may write it."""

    def __iter__(self) -> Iterator[Any]:
        worker = torch.utils.data.get_worker_info()
        seed = shard_seed(self.seed, worker.id if worker else 0, 0)
        return _generators.with_own_numbers(self._own_rows(), seed)

    def _own_rows(self) -> Iterator[Any]:
        if self._is_even:
            groups = zip(*[self._all_rows()] * self._num_shards)
            return (group[self._shard] for group in groups)
        return itertools.islice(self._all_rows(), self._shard, None, self._num_shards)

    def _all_rows(self) -> Iterator[Any]:
        worker = torch.utils.data.get_worker_info()
        rows = iter(self.dataset)
        for first in itertools.islice(rows, 1):
            if worker is None or worker.id == 0:
                self._first_row.fill_(_checksum(first))
            yield first
        yield from rows

    def first_row(self) -> float | None:
        """Returns the checksum of the row with which the newest pass began."""
        checksum = self._first_row.item()
        return None if math.isnan(checksum) else checksum

    def set_epoch(self, epoch: int) -> None:
        if hasattr(self.dataset, "set_epoch"):
            self.dataset.set_epoch(epoch)


def split(
    data: Any,
    shard: int,
    num_shards: int,
    consecutive: bool | None = None,
    is_even: bool = False,
) -> Any:
    """See `Run.shard_of`. is_even: leave out the `surplus`."""
    if num_shards == 1:
        return data
    if is_stream(data):
        return Stream(data, shard, num_shards, is_even)
    total = len(data) - (surplus(data, num_shards) if is_even else 0)
    if isinstance(data, (torch.Tensor, np.ndarray, range, str)):
        rows = _rows(total, shard, num_shards, consecutive is not False)
        return data[rows.start : rows.stop : rows.step]
    return Rows(data, total, shard, num_shards, consecutive)


def surplus(data: Any, num_shards: int) -> int:
    """Returns how many rows are left when all shards have equally many. For a stream, it is 0."""
    return 0 if is_stream(data) or len(data) < num_shards else len(data) % num_shards


def arrange_for(loader: Any) -> None:
    """See `Rows`."""
    loader = _generators.unwrapped(loader)
    if not isinstance(loader, DataLoader) or not isinstance(loader.dataset, Rows):
        return
    sampler = getattr(loader.batch_sampler or loader, "sampler", None)
    loader.dataset.arrange(is_read_in_order=isinstance(sampler, SequentialSampler))


def fingerprint(data: Any) -> list[float]:
    """Returns the length of a data set, and a checksum of some rows. A stream has neither, and rows
    that change from one reading to the next have no checksum."""
    if is_stream(data):
        return []
    before = _generators.capture({})
    try:
        checksums = {_sample(data), _sample(data)}
    finally:
        _generators.restore(before, {})
    return [len(data), *checksums] if len(checksums) == 1 else [len(data)]


def are_equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Compares what two fingerprints both have."""
    return all(math.isclose(a, b, rel_tol=_ROUNDING) for a, b in zip(one, other))


def is_stream(data: Any) -> bool:
    return isinstance(data, IterableDataset) or not hasattr(data, "__getitem__")


def _rows(total: int, shard: int, num_shards: int, are_consecutive: bool) -> range:
    if not are_consecutive:
        return range(shard, total, num_shards)
    size, longer_shards = divmod(total, num_shards)
    start = shard * size + min(shard, longer_shards)
    return range(start, start + size + (shard < longer_shards))


def _sample(data: Any) -> float:
    random.seed(0)
    np.random.seed(0)
    torch.default_generator.manual_seed(0)
    stride = max(len(data) // SAMPLED_ROWS, 1)
    return _checksum([data[index] for index in range(0, len(data), stride)])


def _checksum(value: Any) -> float:
    """Similar values give similar sums. Unknown types count as 0."""
    if isinstance(value, torch.Tensor):
        return _checksum(value.detach().to_dense().flatten()[:SKETCHED_VALUES].tolist())
    if isinstance(value, (np.ndarray, np.generic)):
        return _checksum(value.flat[:SKETCHED_VALUES].tolist())
    if isinstance(value, Mapping):
        return sum(map(_checksum, value.values()))
    if isinstance(value, (list, tuple)):
        return sum(math.sqrt(place) * _checksum(item) for place, item in enumerate(value, 1))
    if isinstance(value, str):
        # Each trainer has another folder.
        text = os.path.basename(value) if os.path.isabs(value) else value
        return zlib.crc32(text.encode(errors="replace")) / 2**32
    if isinstance(value, (int, float)) and math.isfinite(value):
        return abs(value)
    return 0.0
