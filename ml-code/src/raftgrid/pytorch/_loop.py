"""Saves a running loop between two batches, and restores it in any process (decision 0071)."""

from __future__ import annotations

from pathlib import Path
from types import FrameType
from typing import Any, Dict, List, Optional, Sequence, Tuple

from .._generated.wire_limits import REPLAYED_ROUNDS_MAX
from .._trainer.loop_states import Files
from ..errors import RaftgridError
from . import _bytecode, _frames
from ._epochs import Epochs
from ._files import OutputFiles
from ._progress import Progress
from ._variables import Carried, Variables

_ROUNDS_KEPT = REPLAYED_ROUNDS_MAX + 2
"""A step can be so much older than the newest round, as a replay for a second computation."""
_FIRST = "first "
"""Begins the names of the files of the state before round 0. Early states have them, for its
replay."""
_ENTRY = "entry "
"""The same for the variables with which the current epoch's code began."""


class Loop:
    """The frames from a block down to its loop over the batches.

    block: the frame of the `with` statement.
    searches: see `Variables`.
    """

    def __init__(
        self,
        block: FrameType,
        model: Any,
        kept: Sequence[Any],
        searches: bool,
        outputs: Sequence[str],
    ) -> None:
        self.block = block
        self.variables = Variables(block, model, kept, searches)
        self.progress = Progress()
        self.outer: Optional[Epochs] = None
        self.starts: Dict[int, Files] = {}
        """For recent rounds that begin an epoch: the state after the script's code between the
        epochs."""
        self.repeats_in_epoch = False
        """True if the batches have begun twice for one item of `outer`."""
        self._entry: Files = {}
        self._files = OutputFiles(Path.cwd(), outputs)
        self._around_block = _bytecode.running_loops(block)
        self._around_batches: List[Tuple[FrameType, _bytecode.ForLoop]] = []
        self._counters: List[_frames.Counter] = []

    def begin_batches(self, iterator: Any, candidates: Sequence[Epochs]) -> None:
        """Call it when the script asks `iterator` for its first batch. Raises RaftgridError."""
        self._counters = _frames.waiting_counters(self.block, iterator)
        self._around_batches = _frames.running_loops(self.block, self._around_block)
        for frame, loop in self._around_batches[:1]:
            self.outer = next(
                (each for each in candidates if each.place == (frame, loop.start)), self.outer
            )

    def is_in_for_loop(self) -> bool:
        return bool(_frames.running_loops(self.block, self._around_block))

    def check_update(self) -> None:
        """Raises RaftgridError if the update is in a `for` loop whose position can't be restored.
        Inside the loop over the epochs, a new process can repeat one that trains only once, such as
        over phases."""
        around = self._around_batches
        self._around_batches = []
        for frame, loop in around and _frames.running_loops(self.block, self._around_block):
            is_safe = self.outer is not None and (
                self.outer.place == (frame, loop.start) or not self.repeats_in_epoch
            )
            if (frame, loop) in around and not is_safe:
                change = (
                    "make it one loop with the one around it"
                    if self.outer
                    else "write `for … in run.epochs(…)`"
                )
                raise RaftgridError(
                    f"{_frames.place(frame, loop.line)}: "
                    f"a new process can't continue this loop: {change}"
                )

    def save_entry(self) -> None:
        """Call it when the loop over the epochs takes its next item."""
        self._entry = {
            _ENTRY + name: file for name, file in self.variables.save(is_complete=True)[0].items()
        }

    def restore_entry(self, files: Files) -> None:
        """Lets a new process repeat the code before the batches of the current epoch."""
        self.variables.restore(_below(_ENTRY, files), {}, is_in_loop=False)
        self._files.restore(files)

    def save(self, is_complete: bool) -> Tuple[Files, Carried]:
        """See `Variables.save`."""
        self.progress.counters = [each.get() for each in self._counters]
        if self.outer is not None:
            self.progress.outer_name = self.outer.name
            self.progress.outer_position = self.outer.position
        files, carried = self.variables.save(is_complete)
        return {**files, **self._entry, **self._files.save(), **self.progress.files()}, carried

    def save_start(self, round: int) -> None:
        """Saves the state before a round that begins an epoch."""
        recent = {at: files for at, files in self.starts.items() if at >= round - _ROUNDS_KEPT}
        self.starts = {**recent, round: self.save(is_complete=True)[0]}

    def with_first_start(self, files: Files) -> Files:
        """Adds the state before round 0, as long as a process may have to replay that round."""
        first = self.starts.get(0, {}) if self.progress.rounds <= _ROUNDS_KEPT else {}
        return {**files, **{_FIRST + name: file for name, file in first.items()}}

    def note_first_start(self, files: Files) -> None:
        """Undoes `with_first_start`."""
        if first := _below(_FIRST, files):
            self.starts[0] = first

    def restore(self, files: Files, carried: Carried) -> None:
        """See `Variables.restore`."""
        self.progress = Progress.of(files)
        self._entry = {name: file for name, file in files.items() if name.startswith(_ENTRY)}
        self.variables.restore(files, carried)
        self._files.restore(files)
        for counter, count in zip(self._counters, self.progress.counters):
            counter.set(count)
        if self.outer is not None:
            self.outer.position = self.progress.outer_position


def _below(prefix: str, files: Files) -> Files:
    return {name[len(prefix) :]: file for name, file in files.items() if name.startswith(prefix)}
