"""Exchanges models and gradients with workerd in sealed files, without copying them.

A sealed file is in memory (memfd_create with all seals) and can't change any more, so one side
checks it once. Its location is "PID FD INODE", and the other process opens it through /proc. The
inode tells whether the descriptor still belongs to the same file. On systems without sealed files,
the bytes are streamed.
"""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
import stat

from .._tensors.tensor_file import File

# Constants of <linux/fcntl.h> and <linux/memfd.h>. Some builds of Python don't have them, nor
# os.memfd_create, such as conda's.
_ADD_SEALS = 1033
_GET_SEALS = 1034
_SEAL = 1
_SHRINK = 2
_GROW = 4
_WRITE = 8
_ALL_SEALS = _SEAL | _SHRINK | _GROW | _WRITE
_CLOEXEC = 1
_ALLOW_SEALING = 2
_MADV_COLLAPSE = 25
_HUGE_PAGE_BYTES = 2 << 20
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = [
    ctypes.c_void_p,
    ctypes.c_size_t,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_int,
    ctypes.c_long,
]
_libc.madvise.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
_libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]
_MAP_FAILED = ctypes.c_void_p(-1).value


class Unavailable(Exception):
    """This process or workerd can't open a sealed file. The bytes are streamed instead."""


def available() -> bool:
    """Returns whether the system has sealed files."""
    return hasattr(_libc, "memfd_create")


def read(location: str, total_bytes: int) -> mmap.mmap:
    """Maps the sealed file of another process, or its read-only file without a name. Raises OSError
    or ValueError if there is none of this size."""
    pid, descriptor, inode = (int(word) for word in location.split(" "))
    file = os.open(f"/proc/{pid}/fd/{descriptor}", os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        status = os.fstat(file)
        is_read_only = status.st_mode == stat.S_IFREG | stat.S_IRUSR and not status.st_nlink
        is_sealed = is_read_only or fcntl.fcntl(file, _GET_SEALS) & _ALL_SEALS == _ALL_SEALS
        if status.st_ino != inode or status.st_size != total_bytes or not is_sealed:
            raise ValueError(f"there is no sealed file of {total_bytes} bytes at {location!r}")
        return mmap.mmap(file, total_bytes, flags=mmap.MAP_SHARED, prot=mmap.PROT_READ)
    finally:
        os.close(file)  # the mapping stays valid


class Sealed:
    """A sealed file. It is deleted when it is closed, and no other process has it open."""

    def __init__(self, file: File) -> None:
        self._file = _libc.memfd_create(b"raftgrid-gradient", _CLOEXEC | _ALLOW_SEALING)
        if self._file < 0:
            raise OSError(ctypes.get_errno(), "failed to create a file in memory")
        try:
            self.total_bytes = len(file)
            _allocate_huge_pages(self._file, self.total_bytes)
            for rest in file.views():
                while rest.nbytes:
                    rest = rest[os.write(self._file, rest) :]
            fcntl.fcntl(self._file, _ADD_SEALS, _ALL_SEALS)
        except BaseException:
            os.close(self._file)
            raise
        self.location = f"{os.getpid()} {self._file} {os.fstat(self._file).st_ino}"

    def close(self) -> None:
        """Can be called twice."""
        if self._file >= 0:
            os.close(self._file)
            self._file = -1

    def __enter__(self) -> "Sealed":
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


def _allocate_huge_pages(file: int, total_bytes: int) -> None:
    """Asks for huge pages for an empty file that will get `total_bytes`. They halve the time to
    write, map and free it.

    Most systems give files in memory only small pages, unless a process asks with MADV_COLLAPSE.
    If the kernel refuses, because it is older than 6.1 or has no free huge page, the file gets
    small pages.
    """
    size = total_bytes - total_bytes % _HUGE_PAGE_BYTES
    if not size:
        return
    # The kernel skips a range that has no page.
    for end in range(size, 0, -_HUGE_PAGE_BYTES):
        os.pwrite(file, b"\0", end - 1)
    # The mapping must start at a multiple of the huge page size, so it needs a free range.
    free = _libc.mmap(None, size + _HUGE_PAGE_BYTES, mmap.PROT_READ, mmap.MAP_SHARED, file, 0)
    if free == _MAP_FAILED:
        return
    _libc.munmap(free, size + _HUGE_PAGE_BYTES)
    address = _libc.mmap(
        free + -free % _HUGE_PAGE_BYTES, size, mmap.PROT_READ, mmap.MAP_SHARED, file, 0
    )
    if address != _MAP_FAILED:
        _libc.madvise(address, size, _MADV_COLLAPSE)
        _libc.munmap(address, size)
