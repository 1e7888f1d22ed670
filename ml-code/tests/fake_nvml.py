"""Stands in for the driver of NVIDIA. A worker with `variables` sees its cards."""

import itertools
import subprocess
from pathlib import Path

# Results and fields of nvml.h.
NO_PERMISSION = 4
DRIVER_NOT_LOADED = 9
GPU_IS_LOST = 15
RESET_REQUIRED = 16
VERSION_MISMATCH = 18
REMAP_PENDING = "field_144"
REMAP_FAILURE = "field_145"
RECOVERY_ACTION = "field_230"


def card(uuid, name="Large", mib=49140, **values):
    """nvml.c names the other values."""
    return {"uuid": uuid, "name": name, "mib": mib, **values}


class FakeNvml:
    def __init__(self, folder, *cards, **driver):
        self._folder = folder
        self._numbers = itertools.count()
        folder.mkdir()
        source = Path(__file__).with_name("nvml.c")
        build = ["cc", "-shared", "-fPIC", "-o", folder / "libnvidia-ml.so.1", source]
        subprocess.run(build, check=True)
        (folder / "libcuda.so.1").symlink_to("libnvidia-ml.so.1")
        self.variables = {"LD_LIBRARY_PATH": str(folder), "FAKE_NVML": str(folder / "state")}
        self.set(*cards, **driver)

    def set(self, *cards, **driver):
        """Replaces all values at once."""
        state = self._folder / f"state-{next(self._numbers)}"
        state.mkdir()
        for index, values in enumerate([{"count": len(cards), **driver}, *cards], start=-1):
            for name, value in values.items():
                (state / f"{index}.{name}").write_text(str(value))
        link = self._folder / "link"
        link.symlink_to(state)
        link.replace(self._folder / "state")
