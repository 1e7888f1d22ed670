"""The folder of a script. Each run gets a fresh copy, as a task does, so it can't change the user's
files."""

from __future__ import annotations

import os
import shutil
from fnmatch import fnmatchcase
from pathlib import Path

from .._common.limits import SELFTEST_FOLDER_BYTES_MAX, SELFTEST_FOLDER_FILES_MAX
from ..errors import RaftgridError

_IGNORE_FILE = ".raftgridignore"
_GENERATED = (
    "__pycache__ .git .venv .pytest_cache .mypy_cache .ipynb_checkpoints .raftgrid-dev .demo"
).split()


class Folder:
    """It leaves out about the same files as `gridctl train`, but reads only the topmost ignore
    file. Raises RaftgridError if the rest is too large."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._paths: list[Path] = []
        ignore = root / _IGNORE_FILE
        lines = ignore.read_text(errors="replace").splitlines() if ignore.is_file() else []
        self._patterns = [*_GENERATED, *(line.strip() for line in lines)]
        size_bytes = 0
        for parent, folders, files in os.walk(root, followlinks=True):
            folders[:] = [name for name in folders if not self._is_ignored(Path(parent, name))]
            kept = [
                path
                for name in files
                if (path := Path(parent, name)).is_file() and not self._is_ignored(path)
            ]
            self._paths += [Path(parent), *kept]
            size_bytes += sum(path.stat().st_size for path in kept)
            if (
                size_bytes > SELFTEST_FOLDER_BYTES_MAX
                or len(self._paths) > SELFTEST_FOLDER_FILES_MAX
            ):
                raise RaftgridError(
                    f"folder {root} is too large to copy: "
                    f"name its data in {ignore}, and read them by absolute paths"
                )

    def copy_to(self, target: Path) -> None:
        for path in self._paths:
            if path.is_dir():
                (target / path.relative_to(self._root)).mkdir()
            else:
                shutil.copy2(path, target / path.relative_to(self._root))

    def _is_ignored(self, path: Path) -> bool:
        """The last pattern that matches decides. One with an inner slash is for the whole path."""
        for line in reversed(self._patterns):
            pattern = line.removeprefix("!").removeprefix("**/").rstrip("/")
            text = path.relative_to(self._root).as_posix() if "/" in pattern else path.name
            if fnmatchcase(text, pattern.lstrip("/")) and (path.is_dir() or not line.endswith("/")):
                return not line.startswith("!")
        return False
