"""Shows the data of the step that `gridctl job replay` was asked for, and stops a debugger there.
In any other process, it does nothing."""

from __future__ import annotations

import reprlib
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

_SHOWN_VALUES_MAX = 64
_SHOWN_ITEMS_MAX = 8


class View(NamedTuple):
    """What the user wants to see of the step."""

    code: Path
    """The script's folder."""
    debugs: bool = False
    debugged_batch: int = 0
    """For a loop with `Run`: the number of a batch in the round."""
    batches: Path | None = None
    """A folder that gets each batch as a file."""


class Viewer:
    """Only rank 0 of a trainer shows its data."""

    def __init__(self) -> None:
        self.rows: list[int] = []
        """All that `Step.rows` has returned in the step."""
        self.batches: list[str] = []
        """A description of each batch of the step."""
        self._view: View | None = None

    def begin(self, view: View, is_loop: bool) -> None:
        """Call it where the step begins. A loop may still have to reach its place."""
        self._view = view
        if view.debugs and not is_loop:
            _debug_next_line(view.code)

    def on_rows(self, rows: np.ndarray) -> None:
        if self._view is not None:
            self.rows += rows.tolist()
            _show(f"rows {describe(rows)}")

    def on_batch(self, batch: Any, position: int) -> None:
        view = self._view
        if view is None:
            return
        number = len(self.batches)
        self.batches.append(describe(batch))
        _show(f"batch {number}, at position {position} of its epoch: {self.batches[-1]}")
        if view.batches is not None:
            sys.modules["torch"].save(batch, view.batches / f"{number}.pt")
        if view.debugs and number == view.debugged_batch:
            _debug_next_line(view.code)

    def on_metrics(self, metrics: Mapping[str, Any]) -> None:
        if self._view is not None and metrics:
            _show(f"  recorded {describe(metrics)}")


VIEWER = Viewer()


def describe(value: Any) -> str:
    """Returns one line with the types and shapes of arrays, and the values of short vectors."""
    if isinstance(value, Mapping):
        return "{" + _join([f"{key!r}: {describe(item)}" for key, item in value.items()]) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + _join([describe(item) for item in value[: _SHOWN_ITEMS_MAX + 1]]) + "]"
    if not all(hasattr(value, name) for name in ("shape", "dtype", "tolist")):
        return reprlib.repr(value)
    if not value.shape:
        return repr(value.tolist())
    kind = f"{str(value.dtype).removeprefix('torch.')}{list(value.shape)}"
    if len(value.shape) > 1:
        return kind
    more = " …" if len(value) > _SHOWN_VALUES_MAX else ""
    return f"{kind} {value[:_SHOWN_VALUES_MAX].tolist()}{more}"


def _join(items: list[str]) -> str:
    return ", ".join(items[:_SHOWN_ITEMS_MAX] + ["…"] * (len(items) > _SHOWN_ITEMS_MAX))


def _show(line: str) -> None:
    print(f"replay: {line}", flush=True)


def _debug_next_line(code: Path) -> None:
    """Stops in the script's own code, or in the loop of Transformers' `Trainer`."""
    import pdb  # noqa: T100 - it changes how Python reads the terminal, so it is imported late

    class Debugger(pdb.Pdb):
        has_stopped = False

        def is_skipped_module(self, module_name: str) -> bool:
            return not self.has_stopped and not _has_the_loop(module_name, code)

        def user_opcode(self, frame: object) -> None:
            # Since Python 3.13, `set_trace` stops at once, which would be in this module.
            self.set_step()

        def preloop(self) -> None:
            self.has_stopped = True
            super().preloop()

    # Without a pattern, it never asks whether a module is skipped.
    Debugger(skip=["*"]).set_trace()


def _has_the_loop(module_name: str, code: Path) -> bool:
    file = getattr(sys.modules.get(module_name), "__file__", None) or ""
    is_own = file.startswith(f"{code}/") and "/site-packages/" not in file
    return is_own or module_name == "transformers.trainer"
