"""Collects the calls of concurrent threads into batches, without a thread of its own.

A few calls run at once, each alone. Further ones wait. When a running one ends, the first of them
sends them all.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

from .._common.limits import BATCHED_REQUESTS_MAX, BATCHES_RUNNING_MAX


class _Call:
    def __init__(self, request: Any) -> None:
        self.request = request
        self.response: Any | None = None
        self.batch: list[_Call] = []  # what its caller must send; the first is this call
        self.turn = threading.Lock()  # free when the caller may continue
        self.turn.acquire()


class Batcher:
    """Makes batches of the calls of one method."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running = 0
        self._waiting: dict[_Call, None] = {}  # in the order of arrival

    def call(
        self,
        request: Any,
        alone: Callable[[], Any],
        together: Callable[[list[Any]], list[Any]],
        timeout_s: float,
    ) -> Any:
        """Returns the response to `request`. `together` sends a batch, and returns a response or
        None for each.

        A call that has no response after `timeout_s` seconds or after its batch goes `alone`. So it
        must be safe to send twice.
        """
        own = _Call(request)
        try:
            if not self._join(own):
                own.turn.acquire(timeout=timeout_s)
            self._leave(own)
            if len(own.batch) > 1:
                for call, response in zip(
                    own.batch, together([call.request for call in own.batch])
                ):
                    call.response = response
            elif own.batch:
                return alone()
        finally:
            self._leave(own)  # KeyboardInterrupt can end the wait
            if own.batch:
                self._end(own.batch)
        return alone() if own.response is None else own.response

    def _join(self, call: _Call) -> bool:
        """Returns whether the call may run at once."""
        with self._lock:
            if self._running < BATCHES_RUNNING_MAX:
                self._running += 1
                call.batch = [call]
            else:
                self._waiting[call] = None
            return bool(call.batch)

    def _leave(self, call: _Call) -> None:
        """After this, the call gets no batch to send."""
        with self._lock:
            self._waiting.pop(call, None)

    def _end(self, batch: list[_Call]) -> None:
        """Starts the next batch, and wakes the callers of this one."""
        with self._lock:
            following = list(self._waiting)[:BATCHED_REQUESTS_MAX]
            for call in following:
                del self._waiting[call]
            if following:
                following[0].batch = following
                following[0].turn.release()
            else:
                self._running -= 1
        for call in batch[1:]:
            call.turn.release()
