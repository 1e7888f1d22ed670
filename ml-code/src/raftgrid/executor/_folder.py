"""The files that the runners of an executor get."""

from __future__ import annotations

import hashlib
import logging
import threading
from pathlib import Path
from typing import Dict, Iterable, List, Optional, Tuple

from ..client._packing import bundle_content, to_tar

_log = logging.getLogger("raftgrid.executor")


class Edits:
    """Finds the files and folders that have changed since its creation."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._marks = {path: _mark(path) for path in paths}

    def take(self) -> List[Path]:
        """Returns each path at most once."""
        edited = [path for path, mark in self._marks.items() if _mark(path) != mark]
        for path in edited:
            del self._marks[path]
        return edited


class FolderCopy:
    """The bundle that a job would upload. So later edits reach no runner, and `digest` names the
    files of each result. Raises Refused if the folder can't be uploaded.

    requirements: the path of a file in the folder that travels even if it is ignored, or "".
    """

    def __init__(self, folder: str, requirements: str) -> None:
        needed = [Path(requirements)] if requirements else []
        entries = bundle_content(Path(folder), needed).entries
        self.files = frozenset(path for path in entries.values() if path.is_file())
        self._edits = Edits(self.files)
        self.tar = to_tar(entries)
        self.digest = hashlib.sha256(self.tar).hexdigest()[:32]

    def warn_of_edits(self) -> None:
        if edited := self._edits.take():
            _log.warning(
                "%s has changed, but the calls get the files that this executor began with; "
                "try: a new Executor, or name the file in .raftgridignore if no call reads it",
                edited[0],
            )


class Folders:
    """Copies each folder of an executor at its first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._copies: Dict[Tuple[str, str], FolderCopy] = {}

    def copy_of(self, folder: str, requirements: str) -> FolderCopy:
        with self._lock:
            if (folder, requirements) not in self._copies:
                self._copies[folder, requirements] = FolderCopy(folder, requirements)
            return self._copies[folder, requirements]

    def warn_of_edits(self) -> None:
        with self._lock:
            for copy in self._copies.values():
                copy.warn_of_edits()


def _mark(path: Path) -> Optional[Tuple[int, int, int]]:
    try:
        status = path.stat()
    except OSError:
        return None
    # On Windows, ctime is the time of creation.
    return status.st_ctime_ns, status.st_mtime_ns, status.st_size
