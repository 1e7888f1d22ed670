"""The loop around the loop over the batches. Its position is a part of the loop's state."""

from __future__ import annotations

import builtins
import inspect
from types import FrameType
from typing import Any, Callable, Iterable, List

from . import _bytecode


class Epochs:
    """An iterator whose position can be set.

    target, number: its variable, and how many loops of the block came before it.
    before_item: returns whether the loop continues. It may set `position`.
    """

    def __init__(
        self,
        items: Iterable[Any],
        target: str,
        number: int,
        before_item: Callable[["Epochs"], bool],
    ) -> None:
        self.number = number
        self._before_item = before_item
        self.name = f"{target} {number}"
        """Tells it from the other loops of the block, also after the script was edited."""
        self.position = 0
        """Items that the loop has taken."""
        self.place: Any = None
        """The frame and the offset of its `for` statement, once it has begun."""
        self._unread = iter(items)
        self._read: List[Any] = []
        self._range = items if isinstance(items, range) else None

    def __iter__(self) -> "Epochs":
        return self

    def __len__(self) -> int:
        if self._range is None:
            raise TypeError("these epochs have no length")
        return len(self._range)

    def __bool__(self) -> bool:
        return True

    def __next__(self) -> Any:
        if not self._before_item(self):
            raise StopIteration
        self.position += 1
        if self._range is not None:
            return next(iter(self._range[self.position - 1 :]))
        while len(self._read) < self.position:
            self._read.append(next(self._unread))
        return self._read[self.position - 1]


class RangeHook:
    """Until `remove`, `for name in range(…)` in a module iterates what `make` returns."""

    def __init__(self, block: FrameType, make: Callable[[range, str], Any]) -> None:
        self._module = block.f_globals
        self._make = make
        self._module.setdefault("range", self)

    def __call__(self, *arguments: int) -> Any:
        numbers = builtins.range(*arguments)
        own = inspect.currentframe()
        name = _bytecode.target_of_call(own.f_back) if own and own.f_back else ""
        return (
            self._make(numbers, name)
            if name and own and own.f_back and _is_statement(own.f_back)
            else numbers
        )

    def __instancecheck__(self, value: Any) -> bool:
        return isinstance(value, builtins.range)

    def remove(self) -> None:
        if self._module.get("range") is self:
            del self._module["range"]


def _is_statement(frame: FrameType) -> bool:
    return not frame.f_code.co_flags & inspect.CO_GENERATOR
