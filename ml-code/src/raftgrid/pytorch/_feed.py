"""The training data of a loop, over all its epochs."""

from __future__ import annotations

import itertools
from types import FrameType
from typing import Any, Callable, Dict, Generator, List, Optional, Tuple

from ..errors import RaftgridError
from . import _frames
from ._progress import Progress
from ._source import Batch, Position, Source

_EPOCHS_KEPT = 2


class Feed:
    """Remembers which line iterates the training data, and the source of each recent epoch."""

    def __init__(self) -> None:
        self.place: Optional[str] = None
        """FILE:LINE of the loop over the batches, once it has begun."""
        self.has_new_data = False
        """True if the data of an epoch were another object than those before."""
        self._site: Optional[Tuple[Any, int]] = None
        self._data: Any = None
        self._is_endless = False
        self._of_epoch: Dict[int, Source] = {}

    def is_at(self, frame: FrameType) -> bool:
        """Returns whether the frame is at the loop over the batches, or there is none yet."""
        return self._site in (None, (frame.f_code, frame.f_lineno))

    def has(self, data: Any) -> bool:
        """Returns whether these were the data of the last epoch."""
        return data is self._data

    def length_of(self, loader: Any) -> Optional[int]:
        """Returns the batches of a shard in an epoch, if this is the training loader."""
        return self._source.length if loader is self._data and not self._is_endless else None

    def begin(
        self,
        data: Any,
        is_endless: bool,
        frames: List[FrameType],
        make: Callable[[Any, bool], Source],
    ) -> None:
        """Takes the data for the script's next epoch."""
        self.place = _frames.place(frames[-1]) if frames else "the framework"
        self._site = (frames[-1].f_code, frames[-1].f_lineno) if frames else None
        if data is not self._data:
            self.has_new_data |= self._data is not None and _rows_of(data) is not _rows_of(
                self._data
            )
            self.close()
            self._data = data
            self._is_endless = is_endless
            self._source = make(data, is_endless)

    def close(self) -> None:
        for source in () if self._data is None else (self._source, *self._of_epoch.values()):
            source.close()

    def belongs_to(self, epoch: int) -> None:
        """Records which epoch the data of the last `begin` are for."""
        recent = {
            at: source for at, source in self._of_epoch.items() if abs(at - epoch) < _EPOCHS_KEPT
        }
        self._of_epoch = {**recent, epoch: self._source}

    def source_of(self, progress: Progress) -> Source:
        """Raises RaftgridError if this process hasn't made the data of that epoch."""
        if progress.has_new_data and progress.epoch not in self._of_epoch:
            raise RaftgridError(
                f"{self.place}: the script makes new data for each epoch, "
                f"and this process lacks those of epoch {progress.epoch}: "
                "make them before the block, or loop with `for epoch in range(…)`"
            )
        return self._of_epoch.get(progress.epoch, self._source)

    def has_ended(self, progress: Progress) -> bool:
        """Returns whether the epoch has no more batches."""
        length = (
            None if self._is_endless else self._of_epoch.get(progress.epoch, self._source).length
        )
        return progress.has_ended_early or (length is not None and progress.batches >= length)

    def batches(
        self, source: Source, shard: int, progress: Progress, cursor: int
    ) -> Generator[Batch, None, None]:
        """Yields the next batches of a shard. If they are endless, it keeps `progress` at their
        place."""
        start = Position(shard, progress.epoch, progress.batches)
        if not self._is_endless:
            yield from source.epoch(start)
            return
        # With its own cursor, a shard that has missed a round misses no row.
        counted = source.position_of(shard, cursor)
        start = counted or Position(
            shard, progress.pass_number, progress.batches - progress.pass_start
        )
        for epoch in itertools.count(start.epoch):
            for batch in source.epoch(start if epoch == start.epoch else Position(shard, epoch, 0)):
                if batch.is_last and counted is None:
                    progress.pass_number = epoch + 1
                    progress.pass_start = progress.batches + 1
                if batch.weight or counted is None:
                    yield batch._replace(is_last=False)


def _rows_of(data: Any) -> Any:
    return data.rows if isinstance(data, Source) else getattr(data, "dataset", data)
