"""The generation of a worker: a number that rises with each start, so that the newest one wins."""

from __future__ import annotations

from pathlib import Path

from .._common.durable_files import replace_durably


def next_generation(path: Path, now_unix_ms: int) -> int:
    """Returns the next generation, and stores it in the file `path`. Raises OSError.

    It is the wall clock in milliseconds, or the last generation plus one if that is higher. So it
    rises after a loss of the disk, and after the clock was set back. A file without a valid number
    is ignored.
    """
    try:
        before = int(path.read_text())
    except (FileNotFoundError, ValueError):
        before = 0
    if not 0 <= before < 2**64 - 1:
        before = 0
    number = max(now_unix_ms, before + 1)
    replace_durably(path, f"{number}\n")
    return number
