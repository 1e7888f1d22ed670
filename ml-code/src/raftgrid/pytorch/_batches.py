"""Splits the batches of a DataLoader whose dataset has an index. Its sampler decides the order."""

from __future__ import annotations

import copy
import itertools
from typing import Any, Dict, Iterator, List, NamedTuple, Optional, Sequence, Tuple

import numpy as np
from torch.utils import data

from .._common.limits import WORKER_POOLS_MAX
from .._trainer.data_rows import RowSpan
from ..errors import RaftgridError
from ..job import Job
from ..seeds import Seed, seed_generators
from ._proxy import original
from ._slots import GENERATORS
from ._source import LOADING, ORDER, Batch, Position, Source, reseed, seed_of

_Order = Tuple[Any, Seed]
"""The rows of a batch, and the seed for loading them."""


class _Pool(NamedTuple):
    """Loads the batches of a shard from `position` on."""

    position: Position
    batches: Iterator[Any]


class Batches(Source):
    """With `shuffle` or without a sampler, the shards take the rows in turns. So their batches
    together are those of one process with larger ones. The batches of other samplers stay whole,
    and the shards take these in turns.

    is_endless: the next epoch follows at once, so the workers stay alive.
    """

    def __init__(self, job: Job, loader: Any, is_endless: bool) -> None:
        super().__init__(job, loader.dataset)
        self._loader = loader
        self._keeps_workers = is_endless or loader.persistent_workers
        self._shards = job.num_shards
        self._ranks = job.num_ranks
        self._rank = job.rank if job.num_ranks > 1 else 0
        self._sampler = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
        if (
            type(self._sampler).__name__ == "BatchSamplerShard"
        ):  # Accelerate has split it among the ranks
            self._sampler = self._sampler.batch_sampler
        self._sampler = original(self._sampler)
        rows = _permutation(self._sampler, loader.dataset, self._ranks)
        self._splits_rows = rows is not None
        if rows is None and job.is_private:
            raise RaftgridError(
                "each shard of a private job draws its own rows: use shuffle=True, and no sampler"
            )
        if rows is None and any(
            getattr(each, "num_replicas", 1) == self._ranks for each in _nested(self._sampler)
        ):
            self._ranks = 1
            self._rank = 0  # it splits its batches among the ranks itself
        self._size = self._ranks * (1 if rows is None else self._sampler.batch_size)
        """What a shard takes for one batch: rows, or batches of the sampler."""
        drops_last = rows is not None and self._sampler.drop_last
        self._sampler = self._sampler if rows is None else rows
        self._total = len(self._sampler)
        self._total -= self._total % (self._size * self._shards) if drops_last else 0
        if self._total < self._shards * self._ranks:
            unit = "rows" if self._splits_rows else "batches"
            raise RaftgridError(
                f"an epoch has {self._total} {unit} for {self._shards} shards: use fewer shards"
            )
        self.length = -(-self._total // (self._size * self._shards))
        self._length = self.length
        self._least = self._ranks
        """What a shard takes for its last batch, even if it repeats some."""
        self._orders: Dict[int, Sequence[Any]] = {}
        self._pools: Dict[int, _Pool] = {}

    def epoch(self, start: Position) -> Iterator[Batch]:
        shard, epoch, first = start
        pool = self._pools.pop(shard, None)
        is_continued = (
            pool is not None and pool.position == start and (first > 0 or self._keeps_workers)
        )
        loaded = pool.batches if pool is not None and is_continued else self._load(start)
        part = self._part(shard)
        for number in range(first, self._length):
            value = next(loaded)
            is_last = number + 1 == self._length
            following = (
                Position(shard, epoch + 1, 0) if is_last else Position(shard, epoch, number + 1)
            )
            self._pools[shard] = _Pool(following, loaded)
            count = len(range(part)[number * self._size :][: self._size])
            span = RowSpan(
                self._total, epoch * part + number * self._size, count, not self._splits_rows
            )
            yield Batch(value, count, is_last, span if count else None)

    def position_of(self, shard: int, cursor: int) -> Position:
        epoch, used = divmod(cursor, self._part(shard))
        return Position(shard, epoch, used // self._size)

    def avoid_single_rows(self) -> None:
        self._least = min(2 * self._ranks, self._size)

    def close(self) -> None:
        pools = self._pools
        self._pools = {}
        for pool in pools.values():
            getattr(pool.batches, "_shutdown_workers", lambda: None)()

    def _part(self, shard: int) -> int:
        return len(range(shard, self._total, self._shards))

    def _load(self, start: Position) -> Iterator[Any]:
        loader = self._loader
        has_pool = loader.num_workers and len(self._pools) < WORKER_POOLS_MAX
        names = (
            "num_workers",
            "timeout",
            "worker_init_fn",
            "multiprocessing_context",
            "prefetch_factor",
        )
        own = _UnhookedLoader(
            _BatchDataset(
                loader.dataset, loader.collate_fn, is_batched=loader.batch_sampler is not None
            ),
            batch_size=None,
            sampler=self._plan(start),
            collate_fn=_unchanged,
            pin_memory=loader.pin_memory,
            **{name: getattr(loader, name) for name in names if has_pool},
        )
        return iter(own)

    def _plan(self, start: Position) -> Iterator[_Order]:
        """Yields the rows of a shard's batches without end."""
        for epoch in itertools.count(start.epoch):
            own = self._order(epoch)[start.shard : self._total : self._shards]
            for number in range(start.number if epoch == start.epoch else 0, self._length):
                taken = own[number * self._size :][: self._size]
                taken = taken if len(taken) >= self._least else own[-self._least :]
                rows = (
                    np.asarray(taken[self._rank :: self._ranks]).tolist()
                    if self._splits_rows
                    else taken[self._rank]
                )
                yield rows, seed_of(self.job, LOADING, epoch, start.shard, number, self.job.rank)

    def _order(self, epoch: int) -> Sequence[Any]:
        """Returns what the sampler yields in an epoch."""
        if epoch not in self._orders:
            samplers = _nested(self._sampler)
            for each in (*samplers, self._loader.dataset):
                if hasattr(each, "set_epoch"):
                    each.set_epoch(epoch)
            members = [
                member for each in samplers for member in getattr(each, "__dict__", {}).values()
            ]
            reseed(
                seed_of(self.job, ORDER, epoch),
                [each for each in members if isinstance(each, GENERATORS)],
            )
            order: Any = (
                np.fromiter(self._sampler, np.int64) if self._splits_rows else list(self._sampler)
            )
            if len(order) < self._total:
                raise RaftgridError(
                    f"the sampler gave {len(order)} batches, but its length is {self._total}: "
                    "fix `__len__`"
                )
            self._orders = {
                **{key: it for key, it in self._orders.items() if abs(key - epoch) == 1},
                epoch: order,
            }
        return self._orders[epoch]


class _BatchDataset(data.Dataset):
    """Loads a whole batch, with the same result in any process."""

    def __init__(self, dataset: Any, collate: Any, is_batched: bool) -> None:
        self._dataset = dataset
        self._collate = collate
        self._is_batched = is_batched

    def __getitem__(self, order: _Order) -> Any:
        rows, seed = order
        seed_generators(seed)
        if not self._is_batched:
            return self._collate(self._dataset[rows])
        get_all = getattr(self._dataset, "__getitems__", None)
        return self._collate(get_all(rows) if get_all else [self._dataset[row] for row in rows])


class _UnhookedLoader(data.DataLoader):
    """Keeps PyTorch's own `__iter__` while `LoaderHook` replaces it."""

    __iter__ = data.DataLoader.__iter__


def of_sequence(job: Job, batches: Sequence[Any], is_endless: bool) -> Batches:
    """Splits a list of finished batches."""
    return Batches(
        job, _UnhookedLoader(batches, batch_size=None, collate_fn=_unchanged), is_endless
    )


def _unchanged(batch: Any) -> Any:
    return batch


def _nested(sampler: Any) -> List[Any]:
    """Returns a sampler and those inside it."""
    inner = [getattr(sampler, name, None) for name in ("sampler", "batch_sampler")]
    return [sampler, *(each for one in inner if one is not None for each in _nested(one))]


def _permutation(batch_sampler: Any, dataset: Any, ranks: int) -> Optional[Any]:
    """Returns a sampler of all rows for all ranks, if the batches have each row once. Otherwise
    None."""
    if type(batch_sampler).__name__ != "BatchSampler" or not isinstance(
        batch_sampler, data.BatchSampler
    ):
        return None
    sampler = batch_sampler.sampler
    if type(sampler) is data.DistributedSampler and sampler.num_replicas == ranks:
        sampler = copy.copy(sampler)
        sampler.num_replicas = 1
        sampler.rank = 0
        sampler.num_samples = len(dataset)
        sampler.total_size = len(dataset)
        return sampler
    is_shuffled = (
        type(sampler).__name__.endswith("RandomSampler")
        and getattr(sampler, "replacement", True) is False
    )
    is_plain = type(sampler) is data.SequentialSampler or (
        is_shuffled and hasattr(sampler, "data_source")
    )
    return sampler if is_plain and len(sampler) == len(dataset) else None
