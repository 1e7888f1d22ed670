"""Makes the batches of a step. A batch depends only on the step and on its number in the step."""

from __future__ import annotations

import itertools
from typing import Any, Iterator, List, Tuple

from torch.utils import data

from ..errors import RaftgridError
from ..job import Job, Step
from ..seeds import Seed, new_secret, seed_generators, shard_seed

_LOADING, _COMPUTING = 0, 1
"""Each batch has two seeds: one for the dataset's transforms, and one for the loop."""

_Order = Tuple[List[int], Seed]
"""The rows of a batch, and the seed for loading them."""


class Batches:
    """Takes the dataset, batch size, `collate_fn` and workers of a DataLoader, and `Step.rows` in the
    place of its sampler. Raises RaftgridError if that would change what the loader means."""

    def __init__(self, loader: Any, job: Job, uses_workers: bool) -> None:
        self._shuffles = _shuffles(loader, ranks=job.num_ranks)
        self._loader = loader
        self._is_private = job.is_private
        self._total = len(loader.dataset)
        self._workers = loader.num_workers if uses_workers else 0
        self.size: int = loader.batch_sampler.batch_size
        if self._total < job.num_shards:
            raise RaftgridError(f"the dataset has {self._total} rows for {job.num_shards} shards: use fewer shards")

    def iterate(self, step: Step) -> Iterator[Any]:
        """Yields full batches without end. Only the rows of yielded batches count as used."""
        loaded = self._load(self._orders(step))
        for number in itertools.count():
            batch = next(loaded)
            step.rows(self._total, self.size, shuffle=self._shuffles)
            # An evaluation between two batches draws random numbers, too, and not in every process.
            seed_generators(self._seed(step, number, _COMPUTING))
            yield batch

    def _orders(self, step: Step) -> Iterator[_Order]:
        for number, rows in enumerate(step.peek_rows(self._total, self.size, shuffle=self._shuffles)):
            yield rows.tolist(), self._seed(step, number, _LOADING)

    def _seed(self, step: Step, number: int, purpose: int) -> Seed:
        return new_secret() if self._is_private else shard_seed(step.seed, number, purpose)

    def _load(self, orders: Iterator[_Order]) -> Iterator[Any]:
        loader = self._loader
        batches = _BatchDataset(loader.dataset, loader.collate_fn)
        if not self._workers:
            return map(batches.__getitem__, orders)
        workers = _UnhookedLoader(
            batches,
            batch_size=None,
            sampler=orders,
            collate_fn=_unchanged,
            num_workers=self._workers,
            pin_memory=loader.pin_memory,
            timeout=loader.timeout,
            worker_init_fn=loader.worker_init_fn,
            multiprocessing_context=loader.multiprocessing_context,
            prefetch_factor=loader.prefetch_factor,
        )
        return iter(workers)


class OneEpoch:
    """The batches of a run as a loader for a framework. No process reaches its length. Without a
    length, Lightning would fetch ahead, and so begin the next step too early."""

    def __init__(self, batches: Iterator[Any]) -> None:
        self._batches = batches

    def __iter__(self) -> Iterator[Any]:
        return self._batches

    def __len__(self) -> int:
        return 2**48


class _BatchDataset(data.Dataset):
    """Loads a whole batch, with the same result in any process."""

    def __init__(self, dataset: Any, collate: Any) -> None:
        self._dataset, self._collate = dataset, collate

    def __getitem__(self, order: _Order) -> Any:
        rows, seed = order
        seed_generators(seed)
        get_all = getattr(self._dataset, "__getitems__", None)
        return self._collate(get_all(rows) if get_all else [self._dataset[row] for row in rows])


class _UnhookedLoader(data.DataLoader):
    """Keeps PyTorch's own `__iter__` while `LoaderHook` replaces it."""

    __iter__ = data.DataLoader.__iter__


def _unchanged(batch: Any) -> Any:
    return batch


def _shuffles(loader: Any, ranks: int) -> bool:
    """Returns whether the loader shuffles. Raises RaftgridError unless it takes each row once."""
    if not isinstance(loader, data.DataLoader):
        raise RaftgridError(f"the training data are a {type(loader).__name__}: raftgrid needs one DataLoader")
    if isinstance(loader.dataset, data.IterableDataset):
        raise RaftgridError(
            "raftgrid can't split an IterableDataset into shards: use a dataset with __len__ and __getitem__, "
            "or write the loop with job.rounds()"
        )
    if type(loader.batch_sampler) is not data.BatchSampler:
        raise RaftgridError("raftgrid makes the batches: give the DataLoader a batch_size, and no batch_sampler")
    sampler = loader.batch_sampler.sampler
    if isinstance(sampler, data.DistributedSampler) and sampler.num_replicas == ranks:
        return bool(sampler.shuffle)
    if isinstance(sampler, data.SequentialSampler):
        return False
    if isinstance(sampler, data.RandomSampler) and not sampler.replacement and len(sampler) == len(loader.dataset):
        return True
    raise RaftgridError(
        f"raftgrid uses each row once in an epoch, so it can't follow this {type(sampler).__name__}: "
        "use shuffle=True, and torch.utils.data.Subset for a part of the data"
    )
