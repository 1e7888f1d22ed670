"""Moves files and folders between this machine and the artifacts of a cluster."""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .._client import artifacts
from .._generated.wire_limits import CHUNK_BYTES
from .._tensors.tensor_file import File
from ..errors import NotFound, Refused
from ._connection import Connection
from ._packing import data_content, write_tar


class _DiskFile(File):
    """A file that is read from the disk whenever it is sent. So it may exceed the memory."""

    def __init__(self, path: Path) -> None:
        super().__init__([])
        self._path = path
        self._total_bytes = path.stat().st_size

    def views(self) -> Iterator[memoryview]:
        with open(self._path, "rb") as file:
            while data := file.read(CHUNK_BYTES):
                yield memoryview(data)


def upload_version(connection: Connection, path: Path, name: str) -> int:
    """Stores a file or folder as the next version of a name, and returns that version."""
    with _open(path) as (kind, file):
        return artifacts.put_version(connection.replicas, name, file, kind)


def upload_by_content(connection: Connection, path: Path) -> str:
    """Returns the id of the artifact `input/GROUP/HASH`. So the cluster gets equal content once."""
    with _open(path) as (kind, file):
        digest = hashlib.sha256(kind.encode())
        for view in file.views():
            digest.update(view)
        # Names are common to all groups.
        name = f"input/{connection.group()}/{digest.hexdigest()[:32]}"
        return artifacts.put(connection.replicas, name, file, kind)


@contextlib.contextmanager
def _open(path: Path) -> Iterator[tuple[str, File]]:
    """Yields the kind of the artifact, and its bytes. A folder becomes a temporary tar file."""
    try:
        if path.is_dir():
            with tempfile.TemporaryDirectory(prefix="raftgrid-") as temporary:
                yield "folder", _pack(path, Path(temporary, "folder.tar"))
        elif path.is_file():
            yield "file", _DiskFile(path)
        else:
            raise Refused(f"{path} is not a file; try: the path of a file or folder")
    except OSError as error:
        raise Refused(f"failed to upload {path}: {error}") from None


def _pack(folder: Path, target: Path) -> File:
    content = data_content(folder)
    for name in content.left_out:
        why = "it looks like a credential; to send it, name the file itself"
        print(f"warning: {name} is left out: {why}", file=sys.stderr)
    with open(target, "wb") as file:
        write_tar(content.entries, file)
    return _DiskFile(target)


def download(connection: Connection, artifact: str, path: Path) -> None:
    """Writes to `path` only after all bytes were checked. Raises NotFound and Refused."""
    # A device or a pipe must not be replaced.
    is_special = path.parts[:2] == ("/", "dev") or (path.exists() and not path.is_file())
    try:
        with tempfile.TemporaryDirectory(".part", ".", None if is_special else path.parent) as near:
            part = Path(near, "artifact")
            _download_into(connection, artifact, part)
            if is_special:
                with open(part, "rb") as source, open(path, "wb") as target:
                    shutil.copyfileobj(source, target)
            else:
                os.replace(part, path)
    except OSError as error:
        cause = f"failed to write {path}: {error.strerror}"
        raise Refused(f"{cause}; try: a path that you may write") from None


def _download_into(connection: Connection, artifact: str, path: Path) -> None:
    with open(path, "wb") as file:
        exists = connection.has_artifact(artifact)
        if not (exists and artifacts.get_into(connection.replicas, artifact, file)):
            raise no_artifact(artifact)
        os.fsync(file.fileno())


def no_artifact(artifact: str) -> NotFound:
    return NotFound(f"artifact {artifact} doesn't exist; try: gridctl artifact ls")
