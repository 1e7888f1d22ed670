"""A sealed file, as workerd makes it for a model."""

import ctypes
import fcntl
import os

from raftgrid._trainer.snapshot import location_of

# Some builds of Python, such as conda's, have neither `os.memfd_create` nor these constants.
MFD_CLOEXEC = 1
MFD_ALLOW_SEALING = 2
F_ADD_SEALS = 1033
ALL_SEALS = 0b1111


def memfd_create(name, flags=MFD_CLOEXEC):
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), flags)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "failed to create a file in memory")
    return descriptor


class Sealed:
    def __init__(self, data):
        self._descriptor = memfd_create("model", MFD_ALLOW_SEALING)
        assert os.write(self._descriptor, data) == len(data)
        fcntl.fcntl(self._descriptor, F_ADD_SEALS, ALL_SEALS)
        self.location = location_of(self._descriptor)

    def __del__(self):
        os.close(self._descriptor)
