"""Runs a sync beside the script."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


def start(work: Callable[[], T]) -> Callable[[], T]:
    """Returns a function that waits for the result of `work`, or raises its exception. Unlike that
    of an executor, the thread doesn't delay the end of a script that fails."""
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except BaseException as error:  # SystemExit must reach the script too
            result.set_exception(error)

    threading.Thread(target=run, name="raftgrid-sync", daemon=True).start()
    return result.result
