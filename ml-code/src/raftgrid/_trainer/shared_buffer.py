"""The memory into which a trainer copies its gradients, and from which workerd reads them.

All pushes use the same pages, because new ones take several times as long as the copy.
"""

from __future__ import annotations

import mmap
import os
import tempfile
import weakref

from .._tensors.tensor_file import File
from .snapshot import location_of


class SharedBuffer:
    """Raises OSError if the machine can't provide so many bytes."""

    def __init__(self, capacity_bytes: int) -> None:
        descriptor = _file_in_memory()
        weakref.finalize(self, os.close, descriptor).atexit = False
        # Without room, a write to the mapping would end the process with SIGBUS.
        os.posix_fallocate(descriptor, 0, capacity_bytes)
        self.capacity_bytes = capacity_bytes
        self.location = location_of(descriptor)
        self._view = memoryview(mmap.mmap(descriptor, capacity_bytes))

    def copy(self, file: File) -> SharedCopy:
        """The file must fit."""
        end = 0
        for piece in file.views():
            self._view[end : end + piece.nbytes] = piece
            end += piece.nbytes
        return SharedCopy(self, self._view[:end])


class SharedCopy(File):
    """The first bytes of a buffer. Its next copy overwrites them."""

    def __init__(self, buffer: SharedBuffer, view: memoryview) -> None:
        super().__init__([view])
        self.buffer = buffer


def _file_in_memory() -> int:
    if hasattr(os, "memfd_create"):
        return os.memfd_create("raftgrid-gradient")
    # Some builds of Python lack it, such as conda's.
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        return os.dup(file.fileno())
