"""A place in one pass over any loader."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

from .._trainer.replay_viewer import VIEWER
from ..errors import ScriptRefused
from . import _generators

_MARKS_KEPT = 3
"""Accelerate and Lightning each fetch one batch ahead."""


class Cursor:
    """An iterator that a new process can continue with the same batches.

    The new process loads the used batches again, and drops them. That costs time, but is exact also
    for streams and for the random numbers of a loader's workers. The cursor marks the states of the
    generators before the first fetch, which shuffles, and before the newest ones.

    batches: an iterator of the loader that hasn't begun. The default is `iter(loader)`.
    """

    def __init__(
        self, loader: Any, generators: Mapping[str, Any], batches: Iterator[Any] | None = None
    ) -> None:
        self.fetched = 0
        self.first_number: int | None = None
        """The first batch, if it is the number of a step."""
        self._loader = loader
        self._generators = {**generators, **_generators.of_loader(loader)}
        self._batches = batches
        self._marks: dict[int, _generators.States] = {}
        """By the number of their fetch."""

    def __iter__(self) -> Cursor:
        return self

    def __next__(self) -> Any:
        batch = self._fetch()
        VIEWER.on_batch(batch, position=self.fetched - 1)
        return batch

    def _fetch(self) -> Any:
        if self.fetched in self._marks:
            _generators.restore(self._marks[self.fetched], self._generators)
        self._marks[self.fetched] = _generators.capture(self._generators)
        if self.fetched > _MARKS_KEPT:
            self._marks.pop(self.fetched - _MARKS_KEPT, None)
        if self._batches is None:
            self._batches = iter(self._loader)
        try:
            batch = next(self._batches)
        except StopIteration:
            del self._marks[self.fetched]
            raise
        if self.fetched == 0 and type(batch) is int:
            self.first_number = batch
        self.fetched += 1
        return batch

    def marks(self, with_next: bool = True) -> dict[int, _generators.States]:
        """Returns what `seek` needs. with_next: the next fetch follows at once."""
        upcoming = {self.fetched: _generators.capture(self._generators)} if with_next else {}
        return {**upcoming, **self._marks}

    def skip_to(self, position: int) -> None:
        """Drops the batches before a position, or all that are left."""
        with contextlib.suppress(StopIteration):
            while self.fetched < position:
                self._fetch()

    def seek(self, position: int, marks: Mapping[int, _generators.States]) -> None:
        """Drops so many batches. Raises ScriptRefused if the loader has fewer."""
        self._marks = dict(marks)
        self.skip_to(position)
        if self.fetched < position:
            raise ScriptRefused(
                f"the stored state is at batch {position}, but the loader ends after "
                f"{self.fetched}: give it the same data at each start of the script"
            )
