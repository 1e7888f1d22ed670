"""Where a loop is. It is the same for all shards at the start of a round."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import List

from .._trainer.loop_states import Files
from .._trainer.snapshot import Snapshot

_FILE = "progress"


@dataclass
class Progress:
    rounds: int = 0
    """Rounds that have ended."""
    updates: int = 0
    epoch: int = 0
    updates_before_epoch: int = 0
    batches: int = 0
    """Of each shard in this epoch."""
    pass_number: int = 0
    pass_start: int = 0
    """If one epoch passes over a stream again and again: the current pass, and the batches before
    it."""
    has_ended_early: bool = False
    """True if this epoch has ended, although its source knows no length or a greater one."""
    counters: List[int] = field(default_factory=list)
    """Of the `enumerate` objects around the batches."""
    outer_name: str = ""
    outer_position: int = 0
    """With `outer_name`: see `Epochs`."""
    has_new_data: bool = False
    """True if the script makes other data for each epoch."""

    @classmethod
    def of(cls, files: Files) -> "Progress":
        return cls(**json.loads(bytes(files[_FILE]))) if _FILE in files else cls()

    def files(self) -> Files:
        return {_FILE: Snapshot([json.dumps(asdict(self)).encode()])}
