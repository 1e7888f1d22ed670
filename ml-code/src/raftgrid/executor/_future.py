"""The future of a call."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

T = TypeVar("T")


class CallFuture(Future[T]):
    """`cancel` succeeds only after `withdraw` has ensured that no runner gets the call."""

    def __init__(
        self,
        withdraw: Callable[[list[CallFuture[Any]]], None],
        stop: Callable[[CallFuture[Any]], None],
    ) -> None:
        super().__init__()
        self._withdraw = withdraw
        self._stop = stop
        self.number: int | None = None
        """None until the call is stored."""
        self.is_withdrawn = False
        self.must_stop = False

    def cancel(self) -> bool:
        """Asks the cluster, and returns True only if the call has never started and never will. It
        returns False while a runner has claimed the call."""
        if self.may_wait():
            self._withdraw([self])
        return self.is_withdrawn and super().cancel()

    def stop(self) -> None:
        """Cancels the call, or else kills its process. It returns before that happens.

        The future then raises CallStopped, unless the call has ended first. Raises Unavailable.
        """
        if not self.cancel() and not self.done():
            self.must_stop = True
            self._stop(self)

    def may_wait(self) -> bool:
        """Returns False if the call is known to run or to be over."""
        return not (self.is_withdrawn or self.running() or self.done())

    def complete(self, value: Any = None, error: BaseException | None = None) -> None:
        """Ends the future. Call it once, also for a withdrawn call: only this wakes `wait`."""
        if self.is_withdrawn:
            super().cancel()
            self.set_running_or_notify_cancel()
        elif error is None:
            self.set_result(value)
        else:
            self.set_exception(error)
