"""Removes folders of any depth, like crates/worker/worker/src/files/folders.rs.

`shutil.rmtree` needs a stack frame for each level, and a task can nest folders deeper than that.
"""

from __future__ import annotations

import contextlib
import logging
import os
import uuid
from pathlib import Path

_log = logging.getLogger("raftgrid.agent")


def remove(folder: Path) -> None:
    """Removes a folder and its contents, if it exists. A failure is only logged."""
    try:
        if _is_folder(folder):
            _remove_folder(folder)
        else:
            folder.unlink(missing_ok=True)
    except OSError as error:
        _log.warning("failed to remove a folder dir=%s cause=%s", folder, error)


def _remove_folder(folder: Path) -> None:
    """Moves the subfolders of each subfolder up into `folder`, so no path gets long."""
    _make_writable(folder)
    waiting = [folder]
    while waiting:
        current = waiting.pop()
        for entry in list(current.iterdir()):
            if _is_folder(entry):
                # A folder can be moved only if it is writable.
                _make_writable(entry)
                waiting.append(entry.rename(folder / uuid.uuid4().hex))
            else:
                entry.unlink()
        if current != folder:
            current.rmdir()
    folder.rmdir()


def _is_folder(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _make_writable(folder: Path) -> None:
    # If this fails, the removal fails and says why.
    with contextlib.suppress(OSError):
        os.chmod(folder, 0o700)
