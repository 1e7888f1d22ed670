"""Tracks the calls of a pool. A call is in the backlog until the pool stores it. It is then open
until the pool reads its outcome. These classes use no cluster and no lock."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any

from .._common.limits import BATCH_BYTES_MAX, BATCH_CALLS_MAX, UNSTORED_BYTES_MAX
from ._future import CallFuture
from ._messages import Call
from ._work_queue import WorkQueue

Submitted = tuple[Call, CallFuture[Any]]


class Backlog:
    """The calls that aren't stored yet, in the order of their submission."""

    def __init__(self) -> None:
        self._calls: deque[Submitted] = deque()
        self._size_bytes = 0

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def is_full(self) -> bool:
        return self._size_bytes > UNSTORED_BYTES_MAX

    def futures(self) -> list[CallFuture[Any]]:
        return [future for _, future in self._calls]

    def add(self, call: Call, future: CallFuture[Any]) -> None:
        self._calls.append((call, future))
        self._size_bytes += _size_bytes(call)

    def take_batch(self) -> tuple[list[Submitted], list[Submitted]]:
        """Removes the oldest calls. Returns one batch, and the cancelled calls that it skips."""
        batch: list[Submitted] = []
        cancelled = []
        taken_bytes = 0
        while self._calls and len(batch) < BATCH_CALLS_MAX and taken_bytes < BATCH_BYTES_MAX:
            call, future = self._calls.popleft()
            taken_bytes += _size_bytes(call)
            if future.is_withdrawn:
                cancelled.append((call, future))
            else:
                batch.append((call, future))
        self._size_bytes -= taken_bytes
        return batch, cancelled


class OpenCalls:
    """The numbers of the stored calls that have an unread outcome, or none yet."""

    def __init__(self) -> None:
        self.batch_of: dict[int, int] = {}
        """The batch of each call, in ascending order. A batch has the number of its first call."""
        self._count_by_batch: Counter[int] = Counter()

    def __contains__(self, number: int) -> bool:
        return number in self.batch_of

    def __iter__(self) -> Iterator[int]:
        return iter(self.batch_of)

    def add(self, batch: int, numbers: Iterable[int]) -> None:
        for number in numbers:
            self.batch_of[number] = batch
            self._count_by_batch[batch] += 1

    def remove(self, number: int) -> int | None:
        """Returns the call's batch if that has no open call left."""
        batch = self.batch_of.pop(number)
        self._count_by_batch[batch] -= 1
        if self._count_by_batch[batch]:
            return None
        del self._count_by_batch[batch]
        return batch

    def ended_in(self, work_queue: WorkQueue) -> Iterator[int]:
        """Yields the calls that are over. It skips those that the loop removes on its way."""
        oldest = next(iter(self), work_queue.submitted)
        for ended in work_queue.ended_ranges(oldest):
            # Both can be very long, so search the shorter one.
            candidates = ended if len(ended) < len(self.batch_of) else list(self)
            for number in candidates:
                if number in ended and number in self:
                    yield number


def _size_bytes(call: Call) -> int:
    return len(call.key) + sum(map(len, call.pieces))
