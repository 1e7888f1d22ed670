"""The frames of a running loop, and writes to their variables, as a debugger does them."""

from __future__ import annotations

import ctypes
import gc
import inspect
import itertools
import os
import sys
from types import FrameType
from typing import Any, List, Optional, Set

from ..errors import RaftgridError
from . import _bytecode

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def is_own(frame: FrameType) -> bool:
    """Returns whether it runs code of this package."""
    return frame.f_code.co_filename.startswith(_PACKAGE)


def stack(block: FrameType) -> List[FrameType]:
    """Returns the frames of the script from that of the block down to the caller."""
    frames: List[FrameType] = []
    frame: Optional[FrameType] = inspect.currentframe()
    while frame is not None:
        if not is_own(frame):
            frames.insert(0, frame)
        frame = None if frame is block else frame.f_back
    return frames


def of_loop(block: FrameType) -> List[FrameType]:
    """Like `stack`, without the iterators between the loop and its data, such as a progress bar."""
    return [frame for frame in stack(block) if not _is_iterator(frame)]


def _is_iterator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & inspect.CO_GENERATOR) or frame.f_code.co_name in (
        "__iter__",
        "__next__",
    )


def may_fetch_ahead(block: FrameType) -> bool:
    """Returns False if a `for` statement takes the items, with at most a progress bar in
    between."""
    wrappers = [
        each
        for each in stack(block)
        if _is_iterator(each) and "tqdm" not in each.f_code.co_filename
    ]
    return bool(wrappers) or not all(map(_bytecode.waits_for_item, of_loop(block)[-1:]))


def place(frame: FrameType, line: Optional[int] = None) -> str:
    """Returns FILE:LINE for a message. The default line is the current one."""
    return f"{os.path.basename(frame.f_code.co_filename)}:{line or frame.f_lineno}"


def caller(block: FrameType) -> str:
    """Returns the place of the script's call into a library."""
    return place(
        next(
            (each for each in reversed(stack(block)) if "-packages" not in each.f_code.co_filename),
            block,
        )
    )


def assign(frame: FrameType, name: str, value: Any) -> None:
    """Sets a local variable."""
    frame.f_locals[name] = value
    if sys.version_info < (3, 13):  # `f_locals` is a copy
        ctypes.pythonapi.PyFrame_LocalsToFast(ctypes.py_object(frame), ctypes.c_int(0))


class Counter:
    """The count of an `enumerate`. Python has no way to set it, so this writes to its first
    field."""

    def __init__(self, counted: Any) -> None:
        self._counted = counted
        self._field = ctypes.c_ssize_t.from_address(id(counted) + object.__basicsize__)
        if self._field.value != counted.__reduce__()[1][1]:
            raise RaftgridError(
                "raftgrid can't restore `enumerate` in this version of Python: count by hand"
            )

    def get(self) -> int:
        return self._field.value

    def set(self, count: int) -> None:
        self._field.value = count


def waiting_counters(block: FrameType, iterator: Any) -> List[Counter]:
    """Returns the counters of the `enumerate` objects that wait for the next item of `iterator`.
    Raises RaftgridError if a `zip` or an `islice` does, because their positions can't be set."""
    frames = stack(block)
    kinds = {
        kind
        for kind in (enumerate, zip, itertools.islice)
        for it in frames
        if kind.__name__ in it.f_code.co_names
    }
    wrappers: Set[int] = {
        id(iterator),
        *(id(frame.f_locals.get("self")) for frame in frames if _is_iterator(frame)),
    }

    def waits(outer: Any) -> bool:
        # `zip` has its iterators in a tuple.
        inner = [
            each for it in gc.get_referents(outer) for each in (it if type(it) is tuple else [it])
        ]
        return any(
            id(each) in wrappers or (inspect.isgenerator(each) and each.gi_frame in frames)
            for each in inner
        )

    for generation in range(
        3 if kinds else 0
    ):  # it is usually young, and a search of all objects is slow
        found = [each for each in gc.get_objects(generation) if type(each) in kinds and waits(each)]
        for each in found:
            if type(each) is not enumerate:
                raise RaftgridError(
                    f"{place(of_loop(block)[-1])}: "
                    f"a new process can't continue `{type(each).__name__}`: "
                    "count with enumerate, and leave the loop with run.end_epoch()"
                )
        if found:
            return list(map(Counter, found))
    return []


def running_loops(block: FrameType, outside: List[_bytecode.ForLoop]) -> List[Any]:
    """Returns (frame, loop) for each `for` loop in the block that the caller is in, the outermost
    first.

    outside: the loops of the block's frame that contain the block.
    """
    pairs = ((frame, loop) for frame in of_loop(block) for loop in _bytecode.running_loops(frame))
    return [(frame, loop) for frame, loop in pairs if frame is not block or loop not in outside]
