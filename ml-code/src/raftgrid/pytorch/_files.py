"""The output files of a shard as a part of its state. So a new process has the best model too."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from .._common.limits import DATA_SET_FILES_MIN
from .._generated.wire_limits import SMALL_STATE_BYTES_MAX
from .._trainer.snapshot import Snapshot
from ..errors import ScriptRefused
from . import _parts

_TIMES = "/times"
_LINKS = "/links"
"""No relative path has these names."""


class _Version(NamedTuple):
    modified_ns: int
    size_bytes: int
    inode: int


class Output:
    """A file, or the files below a folder. Those that exist already count once they change."""

    def __init__(self, root: Path) -> None:
        self.root = root.resolve()
        self._initial = dict(self._versions())
        self._copies: dict[tuple[str, _Version], Snapshot] = {}

    def save(self) -> Snapshot:
        """Copies only the files that have changed since the last call."""
        copies = {}
        times = {}
        for name, version in self._versions():
            if version == self._initial.get(name):
                continue
            with contextlib.suppress(FileNotFoundError):  # another thread may delete it
                copies[name, version] = self._copies.get((name, version)) or _copy(self.root / name)
                # Trainer deletes old checkpoints by the times of their folders.
                for path in (Path(name), *Path(name).parents):
                    times[str(path)] = (self.root / path).stat().st_mtime_ns
        self._copies = copies
        files = {name: copy for (name, _), copy in copies.items()}
        links = _parts.of_json(dict(self._links()))
        return _parts.pack({**files, _TIMES: _parts.of_json(times), _LINKS: links})

    def restore(self, saved: Snapshot) -> None:
        """Raises ScriptRefused for a name that leads out of the output."""
        files = _parts.unpack(saved)
        times = _parts.to_json(files.pop(_TIMES))
        self._restore_links(_parts.to_json(files.pop(_LINKS)))
        written = set()
        for name, file in files.items():
            path = self._path_of(name)
            self._initial.pop(name, None)
            if path.is_file() and _version(path)[:2] == (times[name], len(file)):
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.exists() and path.stat().st_nlink > 1:
                path.unlink()
            with path.open("wb") as target:
                target.writelines(file.views())
            written.add(str(path))
        for name, time_ns in times.items():
            os.utime(self._path_of(name), ns=(time_ns, time_ns))
        for descriptor, opened in _open_files():
            if opened in written:
                os.lseek(descriptor, 0, os.SEEK_END)  # a log that the script has opened again

    def _links(self) -> Iterator[tuple[str, str]]:
        """Yields the links within the output, such as `best`, with their relative targets."""
        for path in self.root.rglob("*") if self.root.is_dir() else ():
            if self._is_inner_link(path):
                yield str(path.relative_to(self.root)), str(path.resolve().relative_to(self.root))

    def _is_inner_link(self, path: Path) -> bool:
        return path.is_symlink() and path.resolve().is_relative_to(self.root)

    def _restore_links(self, links: dict[str, str]) -> None:
        for name, target in links.items():
            folder, base = os.path.split(name)
            path = self._path_of(folder) / base
            path.parent.mkdir(parents=True, exist_ok=True)
            if path.is_symlink() or not path.is_dir():
                path.unlink(missing_ok=True)
                path.symlink_to(os.path.relpath(self._path_of(target), path.parent))

    def _path_of(self, name: str) -> Path:
        path = (self.root / name).resolve()
        if not path.is_relative_to(self.root):
            raise ScriptRefused(
                f"the stored state has the file {name!r}, which isn't below {self.root}: "
                "remove links from the outputs, and check the workers of this shard"
            )
        return path

    def _versions(self) -> Iterator[tuple[str, _Version]]:
        for path in self.root.rglob("*") if self.root.is_dir() else [self.root]:
            with contextlib.suppress(FileNotFoundError):
                if path.is_file() and not self._is_inner_link(path):
                    yield str(path.relative_to(self.root)), _version(path)


class OtherFiles(Output):
    """The files that a loop writes into its task's folder, apart from the job's outputs. Hidden
    files, links and the folders of data sets don't count."""

    def __init__(self, root: Path, outputs: Iterable[Path]) -> None:
        self._skipped = set(outputs)
        self._restored: set[str] = set()
        self._skip_data_sets(root.resolve())
        super().__init__(root)

    def begin_loop(self) -> None:
        """Each process makes the files before its first loop itself, such as a download."""
        self._skip_data_sets(self.root)
        self._initial = {name: it for name, it in self._versions() if name not in self._restored}

    def restore(self, saved: Snapshot) -> None:
        self._restored.update(_parts.unpack(saved))
        super().restore(saved)

    def _skip_data_sets(self, root: Path) -> None:
        """Each state would have to look at all their files."""
        for top in root.iterdir():
            files = (
                it for it in self._walk(top) if str(it.relative_to(root)) not in self._restored
            )
            if next(itertools.islice(files, DATA_SET_FILES_MIN, None), None):
                self._skipped.add(top)

    def _links(self) -> Iterator[tuple[str, str]]:
        return iter(())

    def _versions(self) -> Iterator[tuple[str, _Version]]:
        for path in () if self.root in self._skipped else self._below(self.root):
            with contextlib.suppress(FileNotFoundError):
                yield str(path.relative_to(self.root)), _version(path)

    def _walk(self, path: Path) -> Iterator[Path]:
        is_hidden = path.name.startswith(".") or path.name == "__pycache__"
        if is_hidden or path in self._skipped or path.is_symlink():
            return
        if path.is_dir():
            yield from self._below(path)
        elif path.is_file():
            yield path

    def _below(self, folder: Path) -> Iterator[Path]:
        with contextlib.suppress(FileNotFoundError, PermissionError):
            for path in folder.iterdir():
                yield from self._walk(path)


def overlay(lower: Snapshot, upper: Snapshot) -> Snapshot:
    """Joins two results of `Output.save`. If both have a file, that of `upper` stays."""
    below = _parts.unpack(lower)
    above = _parts.unpack(upper)
    for table in (_TIMES, _LINKS):
        above[table] = _parts.of_json(_parts.to_json(below[table]) | _parts.to_json(above[table]))
    return _parts.pack(below | above)


def _version(path: Path) -> _Version:
    status = path.stat()
    return _Version(status.st_mtime_ns, status.st_size, status.st_ino)


def _copy(path: Path) -> Snapshot:
    if path.stat().st_size <= SMALL_STATE_BYTES_MAX:
        return Snapshot([path.read_bytes()])
    with path.open("rb") as source, tempfile.TemporaryFile() as copy:
        shutil.copyfileobj(source, copy)
        return Snapshot.of_file(copy)


def _open_files() -> Iterator[tuple[int, str]]:
    for link in Path("/proc/self/fd").glob("*"):
        with contextlib.suppress(OSError):
            yield int(link.name), os.readlink(link)
