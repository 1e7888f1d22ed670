"""Bytes such as the state of a shard after a step. Once they are detached from the script's arrays,
they never change. Large ones are then in temporary files, so that they take no memory."""

from __future__ import annotations

import os
import tempfile
import weakref
from collections.abc import Iterable, Iterator
from typing import IO, Any, NamedTuple

from .._generated.wire_limits import SMALL_STATE_BYTES_MAX
from .._tensors.tensor_file import File

_READ_BYTES = 4 << 20


class _OpenFile:
    """Owns a descriptor. Another process of this machine can unpickle it as long as it is open
    here."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        weakref.finalize(self, os.close, descriptor).atexit = False

    def __reduce__(self) -> tuple[Any, ...]:
        return _open, (f"/proc/{os.getpid()}/fd/{self.descriptor}",)


def _open(path: str) -> _OpenFile:
    return _OpenFile(os.open(path, os.O_RDONLY))


class _Range(NamedTuple):
    file: _OpenFile
    start: int
    end: int


class Location(NamedTuple):
    """A range of a temporary file, for another process of this machine."""

    location: str
    """PID FD INODE, as for a sealed file."""
    start: int
    length: int


def location_of(descriptor: int) -> str:
    """Returns how workerd can open a file, as long as it is open here."""
    return f"{os.getpid()} {descriptor} {os.fstat(descriptor).st_ino}"


_Segment = bytes | memoryview | _Range


def _length(segment: _Segment) -> int:
    return segment.end - segment.start if isinstance(segment, _Range) else len(segment)


class Snapshot(File):
    """Cutting, joining and pickling it copies no file."""

    def __init__(self, segments: Iterable[_Segment] = ()) -> None:
        super().__init__([])
        self.segments = [segment for segment in segments if _length(segment)]
        self._total_bytes = sum(map(_length, self.segments))

    @classmethod
    def copy_of(cls, file: File) -> Snapshot:
        """If the temporary folder is full, even a large copy is in memory."""
        if len(file) > SMALL_STATE_BYTES_MAX:
            try:
                with tempfile.TemporaryFile() as copy:
                    copy.writelines(file.views())
                    return cls.of_file(copy)
            except OSError:
                pass
        return cls([bytes(file)])

    @classmethod
    def of_file(cls, file: IO[bytes]) -> Snapshot:
        """Takes a file that nothing writes to any more. The caller may close it."""
        file.flush()
        return cls([_Range(_OpenFile(os.dup(file.fileno())), 0, os.fstat(file.fileno()).st_size)])

    @classmethod
    def join(cls, parts: Iterable[Snapshot]) -> Snapshot:
        return cls(segment for part in parts for segment in part.segments)

    def detached(self) -> Snapshot:
        """Returns a copy if it has views of a script's arrays, which the next step changes."""
        return (
            self.copy_of(self)
            if any(isinstance(segment, memoryview) for segment in self.segments)
            else self
        )

    def cut(self, start: int, end: int) -> Snapshot:
        """Returns the bytes from `start` up to `end`."""
        parts: list[_Segment] = []
        for segment in self.segments:
            first, last = (min(max(at, 0), _length(segment)) for at in (start, end))
            if not isinstance(segment, _Range):
                parts.append(segment[first:last])
            else:
                parts.append(_Range(segment.file, segment.start + first, segment.start + last))
            start = start - _length(segment)
            end = end - _length(segment)
        return Snapshot(parts)

    def parts(self) -> Iterator[Snapshot | Location]:
        """Yields where its large parts are in files of this process, and the other parts."""
        for segment in self.segments:
            if isinstance(segment, _Range) and _length(segment) > SMALL_STATE_BYTES_MAX:
                location = location_of(segment.file.descriptor)
                yield Location(location, segment.start, _length(segment))
            else:
                yield Snapshot([segment])

    def views(self) -> Iterator[memoryview]:
        for segment in self.segments:
            if not isinstance(segment, _Range):
                yield memoryview(segment)
                continue
            for at in range(segment.start, segment.end, _READ_BYTES):
                yield memoryview(
                    os.pread(segment.file.descriptor, min(_READ_BYTES, segment.end - at), at)
                )
