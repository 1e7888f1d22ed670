"""Tells whether a script is on its way to a failure."""

from __future__ import annotations

import builtins
import sys
from collections.abc import Callable
from typing import Any


class Failures:
    """Python doesn't give the exit status to the functions of `atexit`, so this wraps `exit`."""

    def __init__(self) -> None:
        self._has_failing_status = False
        self._outer_error = sys.exc_info()[1]
        for module in sys, builtins:
            if hasattr(module, "exit"):
                vars(module)["exit"] = self._noting_status(module.exit)

    def note_progress(self) -> None:
        """The loop goes on, so the script has handled all errors so far."""
        self._has_failing_status = False
        self._outer_error = sys.exc_info()[1]

    def is_failing(self) -> bool:
        """It is also True in a handler of an exception, which may raise it again."""
        is_handling = sys.exc_info()[1] not in (None, self._outer_error)
        return is_handling or self._has_failing_status or hasattr(sys, "last_value")

    def _noting_status(self, end: Callable[..., Any]) -> Callable[..., Any]:
        def note(code: Any = None) -> Any:
            self._has_failing_status = code not in (None, 0)
            return end(code)

        return note
