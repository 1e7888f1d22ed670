"""Tells a slow trainer of an elastic job when the others wait for it."""

from __future__ import annotations

from .._common.limits import GRACE_S_MIN, GRACE_SHARE
from .._trainer.backend import Backend
from . import _background
from ._messages import Message


class Pace:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._asked_round = -1
        self._answer: tuple[int, bytes] = (-1, b"")
        """A round and its pace. Another thread sets it."""

    def if_late(self, round: int, done_share: float, elapsed_s: float) -> Message | None:
        """Returns the message of a shard that has pushed, if half of the trainers have, and if this
        one would need more than the grace time. It doesn't wait.

        done_share: of the step's updates, above 0.
        """
        remaining_s = elapsed_s / done_share - elapsed_s
        if remaining_s <= max(GRACE_S_MIN, GRACE_SHARE * elapsed_s):
            return None
        if self._asked_round != round:
            self._asked_round = round
            _background.start(lambda: self._ask(round))
        answered_round, pace = self._answer
        return Message.decode(pace) if answered_round == round and pace else None

    def _ask(self, round: int) -> None:
        pace = self._backend.await_pace(round)
        self._answer = max(self._answer, (round, pace))
