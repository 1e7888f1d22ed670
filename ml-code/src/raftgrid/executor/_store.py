"""The replicated keys of one pool.

| key | has |
|---|---|
| `work_queue` | the `WorkQueue`; each change is a compare-and-set |
| `calls/N` | a batch of calls, from number N on |
| `outcomes/N` | the outcomes of consecutive calls, from number N on |
| `output/TASK` | what the calls of a runner have printed, until the caller has shown it |
| `heartbeat` | see `_heartbeat` |

A batch is stored before the work queue has it. An outcome is stored before the work queue says that
its call is over, and only by the attempt that has the claim.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from .._common.backoff import backoff_s
from .._common.limits import CLAIM_MIN_S
from ..errors import Refused
from ..kv import Keys, Value
from ._messages import (
    Call,
    Outcome,
    Printed,
    newest_output,
    pack,
    unpack_calls,
    unpack_outcomes,
    unpack_output,
)
from ._work_queue import Claim, WorkQueue

T = TypeVar("T")

WORK_QUEUE = "work_queue"
_CONFLICT_PAUSE_S = 0.001
_jitter = random.Random()


class Deleted(Refused):
    """The keys of the pool no longer exist."""

    def __init__(self) -> None:
        super().__init__("another process has deleted the executor")


class Store:
    """Reads and writes the keys. Only `wait_for_change` may be called from a second thread."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self.prefix = keys.prefix
        self._newest: Value | None = None

    def copy(self) -> Store:
        """Returns a store of the same keys, for another thread."""
        return Store(self._keys)

    def create(self) -> None:
        self._newest = self._keys.compare_and_set(WORK_QUEUE, WorkQueue().encode(), 0)[1]

    def work_queue(self) -> WorkQueue:
        """Reads the work queue. Raises Deleted."""
        self._newest = self._keys.get(WORK_QUEUE)
        return self.last_work_queue()

    def last_work_queue(self) -> WorkQueue:
        """Returns the work queue as it was last read or written. Raises Deleted."""
        if self._newest is None:
            raise Deleted()
        return WorkQueue.decode(self._newest.data)

    @property
    def revision(self) -> int:
        return self._newest.revision if self._newest else 0

    def update(self, change: Callable[[WorkQueue], T]) -> T:
        """Applies `change` to the last work queue, and again to a newer one until no other process
        was faster."""
        conflicts = 0
        while True:
            work_queue = self.last_work_queue()
            result = change(work_queue)
            data = work_queue.encode()
            if self._newest and data == self._newest.data:
                return result
            is_set, self._newest = self._keys.compare_and_set(WORK_QUEUE, data, self.revision)
            if is_set:
                return result
            conflicts += 1
            if conflicts > 1:
                time.sleep(_jitter.uniform(0, backoff_s(conflicts, _CONFLICT_PAUSE_S, CLAIM_MIN_S)))
                self.work_queue()

    def wait_for_change(self, revision: int) -> int:
        """Waits for a newer work queue, but at most a second. Returns the revision that it has
        seen."""
        value = self._keys.watch(WORK_QUEUE, 1, after=revision)
        return revision if value is None else value.revision

    def put_calls(self, start: int, calls: Sequence[Call]) -> None:
        """Raises Refused if another process has used these numbers."""
        if not self._keys.compare_and_set(f"calls/{start}", pack(calls), 0)[0]:
            raise Refused(
                "another process submits calls to this executor; try: end it, or use another name"
            )
        self.update(lambda work_queue: work_queue.append(start, start + len(calls)))

    def calls(self, start: int) -> list[Call] | None:
        value = self._keys.get(f"calls/{start}")
        return None if value is None else unpack_calls(value.data)

    def put_outcomes(self, start: int, outcomes: Sequence[Outcome]) -> None:
        self._keys.compare_and_set(f"outcomes/{start}", pack(outcomes), 0)

    def outcomes(self, start: int) -> list[Outcome]:
        value = self._keys.get(f"outcomes/{start}")
        return [] if value is None else unpack_outcomes(value.data)

    def outcomes_of(self, claim: Claim) -> list[Outcome]:
        """Returns the stored outcomes of a claim's first calls. Its attempt must have ended."""
        start, end, _ = claim.span
        found: list[Outcome] = []
        while start + len(found) < end and (outcomes := self.outcomes(start + len(found))):
            found += outcomes
        return found

    def add_output(self, task: str, printed: list[Printed]) -> None:
        """Appends to the output of a runner that the caller hasn't taken yet."""
        unread: Value | None = None
        is_set = False
        while not is_set:
            joined = newest_output([*(unpack_output(unread.data) if unread else ()), *printed])
            revision = unread.revision if unread else 0
            is_set, unread = self._keys.compare_and_set(f"output/{task}", pack(joined), revision)

    def take_output(self) -> Iterator[Printed]:
        """Deletes and yields the output of all runners."""
        for key, listed in sorted(self._keys.items("output/"), key=lambda it: it[1].revision):
            value: Value | None = listed
            while value is not None and not self._keys.delete(key, value.revision):
                value = self._keys.get(key)
            yield from unpack_output(value.data) if value else ()

    def all_calls(self) -> Iterator[tuple[int, list[Call]]]:
        """Yields each batch with the number of its first call, in any order."""
        for key, value in self._keys.items("calls/"):
            yield _number(key), unpack_calls(value.data)

    def all_outcomes(self) -> Iterator[tuple[int, Outcome]]:
        """Yields each outcome with the number of its call."""
        for key, value in self._keys.items("outcomes/"):
            yield from enumerate(unpack_outcomes(value.data), _number(key))

    def delete_calls(self, start: int) -> None:
        self._keys.delete(f"calls/{start}")

    def delete_outcomes(self, start: int) -> None:
        self._keys.delete(f"outcomes/{start}")


def _number(key: str) -> int:
    return int(key.rpartition("/")[2])
