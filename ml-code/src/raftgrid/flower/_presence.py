"""Which SuperNodes the ServerApp sees as absent. That depends on timing, so the answers are
recorded, and a restarted ServerApp gets them again."""

from __future__ import annotations

import threading
from collections.abc import Callable

from ._mail import Mail

_REPEATS_MAX = 8
"""Equal answers in a row that are recorded. A strategy that asks more often is waiting."""


class Presence:
    """It is safe to use from several threads."""

    def __init__(self, mail: Mail, find_absent: Callable[[], list[int]]) -> None:
        self._mail = mail
        self._find_absent = find_absent
        self._lock = threading.Lock()
        self._key = ""
        self._answers: list[list[int]] = []
        self._given = 0

    def absent(self, sent_messages: int) -> list[int]:
        """Returns the numbers of the absent SuperNodes."""
        key = f"answer/absent-after-{sent_messages}"
        with self._lock:
            if key != self._key:
                self._key = key
                self._answers = self._mail.get(key) or []
                self._given = 0
            if self._given == len(self._answers):
                answer = self._find_absent()
                if self._answers[-_REPEATS_MAX:].count(answer) == _REPEATS_MAX:
                    return answer
                self._answers.append(answer)
                self._mail.put(key, self._answers)
            self._given += 1
            return self._answers[self._given - 1]
