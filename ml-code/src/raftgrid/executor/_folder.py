"""The files that the runners of an executor get."""

from __future__ import annotations

import hashlib
import logging
import os
import shutil
import tempfile
import threading
from pathlib import Path
from typing import Dict, Optional, Tuple

from ..client import _gridctl
from ..client._job_file import to_toml
from ._fingerprint import fingerprint

_log = logging.getLogger("raftgrid.executor")


class FolderCopy:
    """A copy of the files that a job would upload. So later edits reach no runner, and `digest`
    names the files of each result. Raises Refused if the folder can't be uploaded.

    requirements: the path of a file in the folder that travels even if it is ignored, or "".
    """

    def __init__(self, folder: str, requirements: str) -> None:
        job = dict(name="files", type="python", python={"code": "pass"}, folder=folder)
        if requirements:
            job["task"] = {"requirements": requirements}
        listed = _gridctl.run(["job", "submit", "--dry-run", "-"], stdin=to_toml(job))
        self._temporary = tempfile.TemporaryDirectory(prefix="raftgrid-folder-")
        self.path = Path(self._temporary.name)
        self._marks: Dict[Path, Optional[Tuple[int, int]]] = {}
        for name in listed["folders"]:
            (self.path / name).mkdir(parents=True, exist_ok=True)
        self.digest = fingerprint([self._copy(folder, name) for name in listed["files"]])
        # The rules have been applied.
        rules = self.path / ".raftgridignore"
        rules.unlink(missing_ok=True)
        rules.write_text("!*\n")

    def _copy(self, folder: str, name: str) -> Tuple[str, bool, bytes]:
        source = Path(folder, name)
        target = self.path / name
        self._marks[source] = _mark(source)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
        return name, os.access(target, os.X_OK), hashlib.sha256(target.read_bytes()).digest()

    def warn_of_edits(self) -> None:
        """Each edited file causes at most one warning."""
        edited = [path for path, mark in self._marks.items() if _mark(path) != mark]
        for path in edited:
            del self._marks[path]
        if edited:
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


def _mark(path: Path) -> Optional[Tuple[int, int]]:
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_ctime_ns, status.st_size
