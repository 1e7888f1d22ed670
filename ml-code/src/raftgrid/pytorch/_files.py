"""The output files of a job as a part of its loop's state. So a new trainer has the best model,
too."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from pathlib import Path
from typing import Dict, Iterator, Optional, Sequence, Set, Tuple

from .._common.limits import LOOP_FILES_MAX, SMALL_STATE_BYTES_MAX
from .._trainer.loop_states import Files
from .._trainer.snapshot import Snapshot
from ..errors import RaftgridError

_PREFIX = "file "

_Mark = Tuple[int, int, int]
"""When a file was changed, its size, and its inode."""


class OutputFiles:
    """The files below `outputs` that the loop has written. It leaves out open ones, such as logs.

    folder: the folder in which the task began.
    """

    def __init__(self, folder: Path, outputs: Sequence[str]) -> None:
        self._folder = folder
        self._outputs = outputs
        self._first = dict(self._marks())
        self._known: Dict[str, Tuple[_Mark, Snapshot]] = {}

    def save(self) -> Files:
        changed = [
            (mark, name)
            for name, mark in dict(self._marks()).items()
            if mark != self._first.get(name)
        ]
        opened = self._open_files() if changed else set()
        newest = sorted(pair for pair in changed if str(self._folder / pair[1]) not in opened)[
            -LOOP_FILES_MAX:
        ]
        self._known = {
            name: (mark, self._unchanged(name, mark) or self._copy(name)) for mark, name in newest
        }
        return {_PREFIX + name: file for name, (_, file) in self._known.items()}

    def restore(self, files: Files) -> None:
        wanted = {
            name[len(_PREFIX) :]: file for name, file in files.items() if name.startswith(_PREFIX)
        }
        marks = dict(self._marks()) if wanted else {}
        for name, file in wanted.items():
            path = self._checked_path(name)
            known = self._unchanged(name, marks.get(name))
            is_small = known is not None and len(known) == len(file) <= SMALL_STATE_BYTES_MAX
            if known is not file and not (is_small and known and bytes(known) == bytes(file)):
                path.parent.mkdir(parents=True, exist_ok=True)
                path.unlink(missing_ok=True)  # it may have other links
                with path.open("wb") as target:
                    target.writelines(file.views())
            self._known[name] = _mark(path), file

    def _checked_path(self, name: str) -> Path:
        """Returns the path for a name from another process. Raises RaftgridError unless it is below
        an output, with no link on the way."""
        folder = self._folder.resolve()
        path = folder / name
        is_output = any(path.is_relative_to(folder / output) for output in self._outputs)
        is_direct = path.name != ".." and path.parent == path.parent.resolve()
        if not (is_output and is_direct):
            raise RaftgridError(
                f"another trainer sent the file {name!r}, which is not an output of this job: "
                "check the worker of shard 0"
            )
        return path

    def _unchanged(self, name: str, mark: Optional[_Mark]) -> Optional[Snapshot]:
        return (
            self._known[name][1] if name in self._known and self._known[name][0] == mark else None
        )

    def _copy(self, name: str) -> Snapshot:
        with (self._folder / name).open("rb") as source, tempfile.TemporaryFile() as copy:
            shutil.copyfileobj(source, copy)
            return Snapshot.of_file(copy)

    def _marks(self) -> Iterator[Tuple[str, _Mark]]:
        for output in self._outputs:
            root = self._folder / output
            for path in root.rglob("*") if root.is_dir() else [root]:
                if path.is_file():
                    yield str(path.relative_to(self._folder)), _mark(path)

    def _open_files(self) -> Set[str]:
        found = set()
        with contextlib.suppress(OSError):
            for descriptor in os.listdir("/proc/self/fd"):
                with contextlib.suppress(OSError):
                    found.add(os.readlink(f"/proc/self/fd/{descriptor}"))
        return found


def _mark(path: Path) -> _Mark:
    status = path.stat()
    return status.st_mtime_ns, status.st_size, status.st_ino
