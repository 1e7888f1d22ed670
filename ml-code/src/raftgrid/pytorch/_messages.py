"""What the shards tell each other at a sync, and what follows from it."""

from __future__ import annotations

import enum
import json
from typing import Iterator, NamedTuple, Optional, Sequence

from ..errors import ScriptRefused
from . import _data


class Kind(str, enum.Enum):
    """Why a shard syncs."""

    STEPS = "a sync between two batches"
    EVALUATION = "an evaluation"
    MEAN = "run.mean"
    EPOCH = "the end of an epoch"
    END = "the end of the training"


_BARRIERS = {Kind.EPOCH: 1, Kind.END: 2}
"""A shard waits at these until no other is before them."""


class Message(NamedTuple):
    kind: Kind
    updates: int = 0
    """Since the shard's last sync."""
    value: float = 0.0
    """The argument of `Run.mean`."""
    data: Sequence[float] = ()
    """The fingerprint of the whole data set."""
    change: Optional[int] = None
    """A checksum of what the updates have changed in a sample of the weights. 0 is for nothing, and
    None for a message that wasn't sent."""
    epoch: Sequence[int] = ()
    """Names the epoch of `Run.epochs` that the shard is in."""
    first_row: Optional[float] = None
    """A checksum of the row with which the current pass over a stream began."""

    def encode(self) -> bytes:
        return json.dumps([self.kind.name, *self[1:]]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Message:
        kind, *fields = json.loads(data)
        return cls(Kind[kind], *fields)


def must_wait(own: Kind, messages: Sequence[Message]) -> bool:
    """Returns whether a shard joins the next round without updates."""
    return any(_BARRIERS.get(other.kind, 0) < _BARRIERS.get(own, 0) for other in messages)


def check(messages: Sequence[Message]) -> None:
    """Raises ScriptRefused if the shards of a round don't belong together."""
    main = messages[0]
    for shard, other in enumerate(messages):
        if (main.kind is Kind.MEAN) != (other.kind is Kind.MEAN):
            raise ScriptRefused(
                f"shard {shard} is at {other.kind.value}, but shard 0 is at {main.kind.value}: "
                "call run.mean on all shards, and behind run.batches if their lengths differ"
            )
        if main.kind is other.kind is Kind.EPOCH and main.epoch != other.epoch:
            raise ScriptRefused(
                f"shard {shard} ends another epoch than shard 0: use run.batches on all shards, "
                "and a plain loop for an evaluation"
            )
        if not _data.are_equal(main.data, other.data):
            raise different_data(f"shard {shard} has another data set than shard 0")


def warnings(messages: Sequence[Message]) -> Iterator[str]:
    """Yields what is probably a mistake of the script."""
    changes = [each.change for each in messages if each.change]
    if len(set(changes)) < len(changes):
        yield (
            "several shards train on the same batches: "
            "use run.shard_of(dataset), or add run.shard to the seed of the data"
        )
    if all(each.updates > 1 and each.change == 0 for each in messages):
        yield (
            "the updates of a round seem to have changed no weight: "
            "check that the script trains the model that it has passed to raftgrid"
        )
    rows = [[each.first_row] for each in messages if each.first_row is not None]
    if not all(_data.are_equal(rows[0], row) for row in rows):
        yield (
            "the stream begins with another row in each shard. If it shuffles, the shards miss "
            "rows: give it a generator with one seed for all shards, or split it by run.shard"
        )


def different_data(finding: str) -> ScriptRefused:
    return ScriptRefused(
        f"{finding}: seed what shuffles or splits the data before run.shard_of, as with "
        "torch.manual_seed(0), and sort lists of files"
    )
