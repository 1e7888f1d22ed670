"""Gets models from workerd in sealed files, without copying them.

A sealed file is in memory (memfd_create with all seals) and can't change any more, so one side
checks it once. Its location is "PID FD INODE", and the other process opens it through /proc. The
inode tells whether the descriptor still belongs to the same file. If that fails, as in a container,
the bytes are streamed.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import stat

# Constants of <linux/fcntl.h>. Some builds of Python don't have them, such as conda's.
_GET_SEALS = 1034
_SEAL = 1
_SHRINK = 2
_GROW = 4
_WRITE = 8
_ALL_SEALS = _SEAL | _SHRINK | _GROW | _WRITE


class Unavailable(Exception):
    """This process can't open a sealed file. The bytes are streamed instead."""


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
