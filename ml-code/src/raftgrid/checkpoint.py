"""Tells workers where a save begins and ends, for a checkpoint folder of an unknown format."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

# The crate `checkpoints` knows these names.
_SAVING = ".raftgrid-saving"
_COMPLETE = ".raftgrid-complete"


@contextlib.contextmanager
def saving(folder: str | os.PathLike[str]) -> Iterator[Path]:
    """Marks the files in `folder` as one checkpoint, which is complete when the block ends::

        with raftgrid.saving(f"out/step-{step}") as folder:
            torch.save(model.state_dict(), folder / "model.pt")
            torch.save(optimizer.state_dict(), folder / "optimizer.pt")

    Workers store the folder as soon as the block has ended, and never before, however long it
    pauses. After an exception, the checkpoint stays incomplete. If several ranks write to the
    folder, use the block on rank 0, and put a barrier at its end. It needs no cluster.

    Args:
        folder: the job's checkpoint folder, or a folder in it. It is created if necessary.

    Raises:
        OSError: the folder can't be written.
    """
    path = Path(folder)
    path.mkdir(parents=True, exist_ok=True)
    (path / _SAVING).touch()
    yield path
    # The marker must be newer than all files of the save.
    (path / _SAVING).touch()
    (path / _SAVING).replace(path / _COMPLETE)
