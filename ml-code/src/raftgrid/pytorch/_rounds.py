"""The steps of a job, with the parts that only a block needs: the loop's state and the counted
rows."""
# ruff: noqa: SLF001

from __future__ import annotations

from typing import Any, Optional, Sequence

from .._trainer.data_rows import RowSpan
from .._trainer.local_backend import LocalBackend
from .._trainer.loop_states import Files
from ..job import Job, Step


class Rounds:
    """All ranks of a trainer must make the same calls."""

    def __init__(self, job: Job) -> None:
        self._job = job
        self._trainer = job._trainer
        self._steps: Any = job.rounds()
        self._next: Optional[Step] = None
        self.outputs: Sequence[str] = job._backend.info.outputs

    def has_trained(self) -> bool:
        return self._trainer.island.from_first(self._trainer.backend.has_trained)

    def lift_default_limit(self) -> None:
        """Without a cluster, lets a loop with an end of its own run until that end."""
        if isinstance(self._trainer.backend, LocalBackend):
            self._trainer.backend.lift_default_rounds()

    def peek(self) -> Optional[Step]:
        """Waits for the next step. Returns None if there is none."""
        self._next = self._next or next(self._steps, None)
        return self._next

    def take(self) -> None:
        """Lets `peek` return the step after this one."""
        self._next = None

    def stop(self) -> None:
        """Completes the job, and gives up the step that hasn't been pushed."""
        self._job._assignment = None
        self._next = None
        self._job.stop()

    def close(self) -> None:
        self._steps.close()

    def state_before(self, step: Optional[Step]) -> Optional[Files]:
        """Returns the state of the loop before a step. Without a step, it returns the state after
        the last round, or None if the job goes on without this process."""

        def read() -> Optional[Files]:
            data = (
                self._trainer.backend.final_loop_state() if step is None else step._info.loop_state
            )
            return None if data is None else self._trainer.loop_states.read(data)

        return self._trainer.island.from_first(read)

    def cursor(self, step: Step) -> int:
        """Returns how many rows the shard has used before."""
        return step._info.rows.first

    def count(self, step: Step, span: Optional[RowSpan]) -> None:
        """Counts the rows of a batch for the audit, unless the shard has left out some before
        them."""
        counted = step._assignment.rows.span
        if (
            span is not None
            and span.first == counted.first + counted.length
            and counted.total in (0, span.total)
        ):
            step._assignment.rows.span = span._replace(
                first=counted.first, length=counted.length + span.length
            )

    def set_state_after(self, step: Step, files: Files) -> None:
        step._assignment.loop_files = files
