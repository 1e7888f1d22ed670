"""Keeps the values of secrets out of what a task stores without its worker's help."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable

_MASK = "***"
_DISTINCT_BYTES_MIN = 8
"""Binary data can contain a shorter value by chance."""


class Redaction:
    """Finds the values of the variables with these names, also as JSON and Python print them."""

    def __init__(self, names: Iterable[str]) -> None:
        found = {}
        for name in names:
            value = os.environ.get(name, "").strip()
            for form in (value, json.dumps(value)[1:-1], repr(value)[1:-1]) if value else ():
                found[form] = name
        # The longest comes first, because one may contain another.
        self._name_of = {form: found[form] for form in sorted(found, key=len, reverse=True)}

    def __bool__(self) -> bool:
        """Whether there is any secret."""
        return bool(self._name_of)

    def text(self, text: str) -> str:
        for form in self._name_of:
            text = text.replace(form, _MASK)
        return text

    def stream_text(self, text: str) -> tuple[str, str]:
        """Like `text`, for a part of a stream. Also returns the end of the part that may be the
        start of a value. Put that before the next part."""
        text = self.text(text)
        starts = (form[:length] for form in self._name_of for length in range(1, len(form)))
        cut = len(text) - max((len(start) for start in starts if text.endswith(start)), default=0)
        return text[:cut], text[cut:]

    def pickle(self, data: bytes) -> bytes | None:
        """Overwrites the values, and keeps their lengths. Returns None if it finds one that is too
        short to tell it from the pickle's other bytes."""
        for form in map(str.encode, self._name_of):
            if len(form) < _DISTINCT_BYTES_MIN and form in data:
                return None
            data = data.replace(form, b"*" * len(form))
        return data

    def find(self, data: bytes) -> str | None:
        """Returns the name of a secret of at least 8 bytes that the data contain."""
        for form, name in self._name_of.items():
            if len(form.encode()) >= _DISTINCT_BYTES_MIN and form.encode() in data:
                return name
        return None


TASK_SECRETS = Redaction(os.environ.get("RAFTGRID_SECRETS", "").split(","))
"""Those of this process. They are read at import, because a script may remove their variables."""
