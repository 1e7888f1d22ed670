"""The files that the runners of an executor get."""

from __future__ import annotations

import hashlib
import threading
import weakref
from collections.abc import Iterable
from pathlib import Path

from ..client._packing import bundle_content, to_tar


class Edits:
    """Finds the files and folders that have changed since its creation."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._marks = {path: _mark(path) for path in paths}

    def take(self) -> list[Path]:
        """Returns each path at most once."""
        edited = [path for path, mark in self._marks.items() if _mark(path) != mark]
        for path in edited:
            del self._marks[path]
        return edited


class FolderCopy:
    """The bundle that a job would upload. `digest` names the files of each result. Raises Refused
    if the folder can't be uploaded.

    requirements: the path of a file in the folder that travels even if it is ignored, or "".
    """

    def __init__(self, folder: str, requirements: str) -> None:
        self._folder = Path(folder)
        self._needed = [Path(requirements)] if requirements else []
        entries = bundle_content(self._folder, self._needed).entries
        self.files = frozenset(path for path in entries.values() if path.is_file())
        self._edits = Edits(_without_logs(self.files))
        self._folders = [self._folder, *(path for path in entries.values() if path.is_dir())]
        self._edits_of_folders = Edits(self._folders)
        self.tar = to_tar(entries)
        self.digest = hashlib.sha256(self.tar).hexdigest()[:32]

    def is_outdated(self) -> bool:
        if self._edits.take():
            return True
        if not self._edits_of_folders.take():
            return False
        # A folder also changes with a file that doesn't travel, such as `__pycache__`.
        self._edits_of_folders = Edits(self._folders)
        entries = bundle_content(self._folder, self._needed).entries
        new = _without_logs(set(entries.values()) - self.files - set(self._folders))
        return bool(new)


def _without_logs(paths: Iterable[Path]) -> list[Path]:
    """The script's own log grows all the time, and each new copy needs new runners."""
    return [path for path in paths if path.suffix not in (".log", ".out", ".err")]


class Folders:
    """Copies each folder of an executor at its first use, and again when it has changed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._newest: dict[tuple[str, str], FolderCopy] = {}
        self._by_digest: weakref.WeakValueDictionary[str, FolderCopy]
        self._by_digest = weakref.WeakValueDictionary()

    def copy_of(self, folder: str, requirements: str) -> FolderCopy:
        with self._lock:
            if (folder, requirements) not in self._newest:
                copy = FolderCopy(folder, requirements)
                self._newest[folder, requirements] = copy
                self._by_digest[copy.digest] = copy
            return self._newest[folder, requirements]

    def find(self, digest: str) -> FolderCopy | None:
        """An outdated copy stays as long as a pool has it."""
        return self._by_digest.get(digest)

    def forget_outdated(self) -> None:
        with self._lock:
            self._newest = {key: it for key, it in self._newest.items() if not it.is_outdated()}


def _mark(path: Path) -> tuple[int, int, int] | None:
    try:
        status = path.stat()
    except OSError:
        return None
    # On Windows, ctime is the time of creation.
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size
