"""The blobs that a runner keeps on its disk."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

from .._common.limits import BLOB_CACHE_BYTES_MAX
from ..errors import NotFound
from ._blobs import Blobs


class Downloads:
    """Deletes the files that were used least recently when they are too many."""

    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        self._folder = Path(tempfile.mkdtemp())
        self._sizes: dict[str, int] = {}
        """The blob that was used last comes last."""

    def has_all(self, names: Sequence[str]) -> bool:
        return all(name in self._sizes for name in names)

    def path(self, name: str) -> Path:
        """Downloads the blob if it is missing. Raises NotFound."""
        self._sizes[name] = self._sizes.pop(name, 0) or self._download(name)
        return self._folder / name

    def make_room(self, needed: Sequence[str]) -> None:
        size = sum(self._sizes.values())
        for name in list(self._sizes):
            if size > BLOB_CACHE_BYTES_MAX and name not in needed:
                size -= self._sizes.pop(name)
                (self._folder / name).unlink()

    def _download(self, name: str) -> int:
        if not re.fullmatch(r"[\w-]+", name):
            raise NotFound(f"the call names the invalid argument {name!r}; try: submit it again")
        with open(self._folder / name, "wb") as file:
            self._blobs.get_into(name, file)
            return file.tell()
