"""What a private SuperNode keeps on its own machine: the state and the output of its ClientApp.

The files outlive the attempt, so the next one finds the state if it runs on the same machine. The
cluster knows only their names, which are random.
"""

from __future__ import annotations

import os
import re
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..errors import RaftgridError
from ._limits import SITE_FILES_KEPT_S, SITE_LOG_BYTES_MAX

_PREFIX = "raftgrid-site-"
_ID_BYTES = 16


class Site:
    """The files of one SuperNode, in XDG_STATE_HOME or /var/tmp. Only their owner can read them.
    Raises RaftgridError if they can't be written."""

    def __init__(self, job: str, node: int) -> None:
        self._folder = Path(os.environ.get("XDG_STATE_HOME") or "/var/tmp").absolute()
        self._name = f"{_PREFIX}{job}-{node}-"
        self.state_id: str | None = None
        """Names the file of the current state. None if the state is empty."""
        self.log = self._path(secrets.token_hex(_ID_BYTES), ".log")
        with self._writing():
            self._folder.mkdir(0o700, parents=True, exist_ok=True)
            self._log_fd = _create(self.log)
        self._delete_old_files()

    def load(self, state_id: str | None) -> bytes | None:
        """Makes a state of an earlier attempt the current one. Returns None if it isn't on this
        machine."""
        if state_id is None:
            return b""
        # The id comes from the cluster, and other users can write to the folder.
        if not re.fullmatch("[0-9a-f]+", state_id) or not _is_own(
            path := self._path(state_id, ".state")
        ):
            return None
        self.state_id = state_id
        return path.read_bytes()

    def store(self, state: bytes) -> str | None:
        """Makes a new state the current one, and returns the id of the old one. That stays until
        `discard`."""
        new_id = secrets.token_hex(_ID_BYTES) if state else None
        if new_id is not None:
            with self._writing(), open(_create(self._path(new_id, ".state")), "wb") as file:
                file.write(state)
                file.flush()
                os.fsync(file.fileno())
                _sync_folder(self._folder)
        old_id = self.state_id
        self.state_id = new_id
        return old_id

    def discard(self, state_id: str | None) -> None:
        if state_id is not None:
            self._path(state_id, ".state").unlink(missing_ok=True)

    @contextmanager
    def keeping_output(self) -> Iterator[None]:
        """Sends all output of this process and its children to `log`."""
        originals = {fd: os.dup(fd) for fd in (1, 2)}
        _flush()
        for fd in originals:
            os.dup2(self._log_fd, fd)
        try:
            yield
        finally:
            _flush()
            for fd, original in originals.items():
                os.dup2(original, fd)
                os.close(original)

    def limit_log(self) -> None:
        if os.fstat(self._log_fd).st_size > SITE_LOG_BYTES_MAX:
            os.ftruncate(self._log_fd, 0)

    def clean_up(self) -> None:
        """Deletes the state, and the log if it is empty."""
        self.discard(self.state_id)
        if not os.fstat(self._log_fd).st_size:
            self.log.unlink(missing_ok=True)

    def _path(self, file_id: str, suffix: str) -> Path:
        return self._folder / f"{self._name}{file_id}{suffix}"

    def _delete_old_files(self) -> None:
        """Logs stay after their run. So does the state of a SuperNode that was cancelled or has
        moved."""
        for path in self._folder.glob(f"{_PREFIX}*"):
            with suppress(OSError):
                if _is_own(path) and time.time() - path.stat().st_mtime > SITE_FILES_KEPT_S:
                    path.unlink()

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise RaftgridError(
                f"failed to keep the files of this SuperNode in {self._folder}: {error.strerror}; "
                "set XDG_STATE_HOME of the worker to a folder that its tasks can write"
            ) from error


def _create(path: Path) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_EXCL, 0o600)


def _is_own(path: Path) -> bool:
    try:
        return path.lstat().st_uid == os.geteuid()
    except FileNotFoundError:
        return False


def _flush() -> None:
    sys.stdout.flush()
    sys.stderr.flush()


def _sync_folder(path: Path) -> None:
    """Makes the names of a folder's files durable. Raises OSError."""
    folder = os.open(path, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
