"""A sealed file, as workerd makes it for a model."""

import fcntl
import os

from raftgrid._trainer.snapshot import location_of


class Sealed:
    """Conda's Python can import this class, but lacks what it needs to make one."""

    def __init__(self, data):
        self._descriptor = os.memfd_create("model", os.MFD_ALLOW_SEALING)
        assert os.write(self._descriptor, data) == len(data)
        seals = fcntl.F_SEAL_SEAL | fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_WRITE
        fcntl.fcntl(self._descriptor, fcntl.F_ADD_SEALS, seals)
        self.location = location_of(self._descriptor)

    def __del__(self):
        os.close(self._descriptor)
