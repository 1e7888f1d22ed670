"""Keeps the packages of a job and those that raftgrid needs apart.

In the environment of a job, its packages come before those of the worker's machine.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

PROTOBUF_MIN = "6.31.1"
"""As in `pyproject.toml`. The generated messages refuse an older one."""

_MARKER = "raftgrid-complete"
"""workerd writes this file into each environment that it builds."""


def _is_in_job_environment() -> bool:
    return os.path.exists(os.path.join(sys.prefix, _MARKER))


@contextlib.contextmanager
def hidden() -> Iterator[None]:
    """Lets imports find only the machine's packages. The modules stay loaded, so this is only for
    processes that run no code of the job."""
    if not _is_in_job_environment():
        yield
        return
    path = list(sys.path)
    sys.path[:] = [folder for folder in path if not Path(folder).is_relative_to(sys.prefix)]
    # An old protobuf creates this namespace when Python starts.
    if "google.protobuf" not in sys.modules:
        sys.modules.pop("google", None)
    try:
        yield
    finally:
        sys.path[:] = path


def check_protobuf() -> None:
    """Raises ImportError if the job has chosen a protobuf with which raftgrid can't start."""
    if not _is_in_job_environment():
        return
    from google.protobuf import __version__ as found

    def numbers(version: str) -> list[int]:
        return [int(part) for part in version.split(".") if part.isdigit()]

    if numbers(found) < numbers(PROTOBUF_MIN):
        raise ImportError(
            f"the job's requirements give protobuf {found}, but raftgrid needs "
            f"protobuf>={PROTOBUF_MIN}; try: that line in the requirements"
        )
