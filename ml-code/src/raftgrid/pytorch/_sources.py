"""Chooses the source for what a script iterates, and keeps the effect of wrappers around a
DataLoader."""

from __future__ import annotations

import collections
import copy
import sys
from typing import Any, Deque, Dict, Iterator, Optional, Sequence, Tuple

from torch.utils import data

from .._trainer.loop_states import Files
from ..job import Job
from ..seeds import seed_generators
from ._batches import Batches, of_sequence
from ._proxy import Proxy, original
from ._source import LOADING, Batch, Position, Source, seed_of
from ._stream import Stream


def source_of(job: Job, loader: Any, is_endless: bool) -> Source:
    """is_endless: the loop continues with the next epoch at once."""
    loader = original(loader)
    if _is_accelerated(loader):
        return _Accelerated(source_of(job, loader.base_dataloader, is_endless), loader)
    if isinstance(loader, data.DataLoader):
        sampler = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
        is_indexed = not isinstance(loader.dataset, data.IterableDataset) and has_length(sampler)
        return Batches(job, loader, is_endless) if is_indexed else Stream(job, loader)
    if isinstance(loader, Sequence):
        return of_sequence(job, loader, is_endless)
    inner = [
        name
        for name, each in getattr(loader, "__dict__", {}).items()
        if isinstance(each, data.DataLoader)
    ]
    if len(inner) == 1 and has_length(loader) and len(loader) == len(getattr(loader, inner[0])):
        return _Wrapped(source_of(job, getattr(loader, inner[0]), False), loader, inner[0])
    return Stream(job, loader)


def _is_accelerated(loader: Any) -> bool:
    """Returns whether `accelerator.prepare` has made the loader."""
    kind = getattr(sys.modules.get("accelerate.data_loader"), "DataLoaderAdapter", None)
    return kind is not None and isinstance(loader, kind)


def has_length(sized: Any) -> bool:
    try:
        return len(sized) >= 0
    except (TypeError, NotImplementedError):
        return False


class Around(Source):
    """Changes the batches of another source."""

    def __init__(self, inner: Source) -> None:
        super().__init__(inner.job, inner.rows)
        self._inner = inner
        self.length = inner.length

    def position_of(self, shard: int, cursor: int) -> Optional[Position]:
        return self._inner.position_of(shard, cursor)

    def avoid_single_rows(self) -> None:
        self._inner.avoid_single_rows()

    def close(self) -> None:
        self._inner.close()

    def save(self) -> Files:
        return self._inner.save()

    def restore(self, files: Files) -> None:
        self._inner.restore(files)


class _Accelerated(Around):
    """Moves batches to their device, and tells `accelerator.accumulate` when an epoch ends."""

    def __init__(self, inner: Source, loader: Any) -> None:
        super().__init__(inner)
        self._loader = loader

    def epoch(self, start: Position) -> Iterator[Batch]:
        loader = self._loader
        send = sys.modules["accelerate.utils"].send_to_device
        device = loader.device if "device" in vars(loader) else loader.state.device
        loader.begin()
        try:
            for batch in self._inner.epoch(start):
                loader.end_of_dataloader = batch.is_last
                yield batch if device is None else batch._replace(value=send(batch.value, device))
        finally:
            loader.end()


class _Wrapped(Around):
    """A loader that changes each batch of a DataLoader, and may fetch ahead. Each shard gets a copy
    of it."""

    def __init__(self, inner: Source, wrapper: Any, attribute: str) -> None:
        super().__init__(inner)
        self._wrapper = wrapper
        self._attribute = attribute
        self._running: Dict[int, Tuple[Position, Iterator[Batch]]] = {}

    def epoch(self, start: Position) -> Iterator[Batch]:
        position, batches = self._running.pop(start.shard, (None, iter(())))
        batches = batches if position == start else self._through_wrapper(start)
        for number, batch in enumerate(batches, start.number + 1):
            self._running[start.shard] = start._replace(number=number), batches
            yield batch

    def close(self) -> None:
        self._running = {}
        super().close()

    def _through_wrapper(self, start: Position) -> Iterator[Batch]:
        ahead: Deque[Batch] = collections.deque()

        def values() -> Iterator[Any]:
            for number, batch in enumerate(self._inner.epoch(start), start.number):
                ahead.append(batch)
                seed_generators(seed_of(self.job, LOADING, start.epoch, start.shard, number))
                yield batch.value

        wrapper = copy.copy(self._wrapper)
        setattr(
            wrapper,
            self._attribute,
            Proxy(getattr(wrapper, self._attribute), values, lambda: self.length),
        )
        return (ahead.popleft()._replace(value=value) for value in wrapper)
