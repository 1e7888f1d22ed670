"""Says which calls of a pool wait, and which runner has which. It knows no cluster and no clock.

Calls have numbers from 0. A call below `submitted` that neither waits nor is claimed is over.
A replica reads some fields, too, for lists of jobs (`crates/server/api/src/executors.rs`).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from .._generated.wire_limits import EXECUTOR_EXCEPTIONS_MAX
from ._messages import STOPPED_CALL

_FAILURE_CHARACTERS_MAX = 120


class Span(NamedTuple):
    """The calls from `start` to before `end`."""

    start: int
    end: int
    batch: int
    """The first call of the stored batch that has the call `start`."""


class Claim(NamedTuple):
    """Calls of one batch that belong to one attempt of a runner."""

    span: Span
    epoch: int


@dataclass
class WorkQueue:
    submitted: int = 0
    waiting: list[Span] = field(default_factory=list)
    """In ascending order."""
    claims: dict[str, Claim] = field(default_factory=dict)
    """By the id of the runner's task."""
    jobs: list[str] = field(default_factory=list)
    """The jobs of the runners. The newest one stays after its end."""
    is_closed: bool = False
    """No further calls are expected, so idle runners end at once."""
    first_unstarted: int = 0
    """Waiting calls below this number may have started in a process that has died."""
    stopped: list[int] = field(default_factory=list)
    """Claimed calls that the caller wants to end."""
    outputs: int = 0
    """Rises when a runner ends a claim during which it has stored output."""
    finished: int = 0
    failed: int = 0
    exceptions: list[tuple[str, int]] = field(default_factory=list)
    """For the first types of exceptions: the first one as a text, and the number of calls."""

    @classmethod
    def decode(cls, data: bytes) -> WorkQueue:
        fields = json.loads(data)
        fields["waiting"] = [Span(*span) for span in fields["waiting"]]
        fields["claims"] = {
            task: Claim(Span(*span), epoch) for task, (span, epoch) in fields["claims"].items()
        }
        return cls(**fields)

    def encode(self) -> bytes:
        return json.dumps(vars(self), separators=(",", ":")).encode()

    def append(self, start: int, end: int) -> None:
        """Adds a stored batch, unless it has it."""
        if self.submitted == start:
            self.submitted = end
            self.is_closed = False
            self._put_back(Span(start, end, start))

    def claim(self, task: str, epoch: int, count: int, batch_end: int) -> None:
        """Gives a runner the first waiting calls, up to the end of their batch."""
        start, end, batch = self.waiting.pop(0)
        cut = min(start + count, end, batch_end)
        self.claims[task] = Claim(Span(start, cut, batch), epoch)
        self._put_back(Span(cut, end, cut if cut == batch_end else batch))

    def release(self, task: str, first_open: int, keep: int = 0) -> None:
        """Ends a claim. Its calls before `first_open` are over. The runner keeps the next `keep`
        calls, and the others wait again."""
        (_, end, batch), epoch = self.claims.pop(task)
        cut = min(first_open + keep, end)
        if cut > first_open:
            self.claims[task] = Claim(Span(first_open, cut, batch), epoch)
        self._put_back(Span(cut, end, batch))
        self.stopped = [number for number in self.stopped if self._is_open(number)]

    def count(self, failures: Iterable[str]) -> None:
        """Counts calls that are over. Each has `TYPE: MESSAGE`, or "" if it has returned."""
        for failure in failures:
            if failure:
                self.failed += 1
                self._count_exception(failure)
            else:
                self.finished += 1

    def _count_exception(self, failure: str) -> None:
        for index, (text, count) in enumerate(self.exceptions):
            if text.partition(":")[0] == failure.partition(":")[0]:
                self.exceptions[index] = (text, count + 1)
                return
        if len(self.exceptions) < EXECUTOR_EXCEPTIONS_MAX:
            text = " ".join(failure.split())[:_FAILURE_CHARACTERS_MAX]
            self.exceptions.append((text.encode(errors="replace").decode(), 1))

    def stop(self, number: int, batch_of: dict[int, int]) -> None:
        """Ends a call that waits, or else asks its runner to do that."""
        if self.withdraw([number], batch_of):
            self.count([STOPPED_CALL.failure()])
        elif self._is_open(number) and number not in self.stopped:
            self.stopped.append(number)

    def note_death(self, task: str) -> None:
        """Records that any call of this runner's claim may have started."""
        self.first_unstarted = max(self.first_unstarted, self.claims[task].span.end)

    def cancel(self, numbers: Iterable[int], batch_of: dict[int, int]) -> list[int]:
        """Like `withdraw`, but only for calls that have never started."""
        return self.withdraw((it for it in numbers if it >= self.first_unstarted), batch_of)

    def withdraw(self, numbers: Iterable[int], batch_of: dict[int, int]) -> list[int]:
        """Ends those of the calls that wait, and returns them. `batch_of` has the batch of each
        open call."""
        kept: list[Span] = []
        withdrawn: list[int] = []
        left = sorted(numbers, reverse=True)
        for start, end, batch in self.waiting:
            while left and left[-1] < end:
                number = left.pop()
                if number >= start:
                    withdrawn.append(number)
                    kept.append(Span(start, number, batch))
                    start = number + 1
                    batch = batch_of.get(number + 1, -1)
            kept.append(Span(start, end, batch))
        self.waiting = [span for span in kept if span.start < span.end]
        return withdrawn

    def is_waiting(self, number: int) -> bool:
        return any(span.start <= number < span.end for span in self.waiting)

    def may_wait(self, number: int) -> bool:
        """Like `is_waiting`, but also true for a call that is newer than this work queue."""
        return number >= self.submitted or self.is_waiting(number)

    def _is_open(self, number: int) -> bool:
        return any(start <= number < end for start, end in self.open_ranges())

    def first_batch(self) -> int | None:
        """Returns the batch of the first waiting call."""
        return self.waiting[0].batch if self.waiting else None

    def open_ranges(self) -> list[tuple[int, int]]:
        """Returns the calls that aren't over, as ascending pairs of start and end."""
        return sorted(
            span[:2] for span in self.waiting + [claim.span for claim in self.claims.values()]
        )

    def ended_ranges(self, start: int) -> Iterator[range]:
        """Yields the calls from `start` on that are over. A range may be empty."""
        for open_start, open_end in self.open_ranges():
            yield range(start, open_start)
            start = max(start, open_end)
        yield range(start, self.submitted)

    def open_count(self) -> int:
        return sum(end - start for start, end in self.open_ranges())

    def _put_back(self, span: Span) -> None:
        joined: list[Span] = []
        for it in sorted([*self.waiting, span]):
            if joined and joined[-1].end == it.start:
                joined[-1] = joined[-1]._replace(end=it.end)
            elif it.start < it.end:
                joined.append(it)
        self.waiting = joined
