"""What the shards tell each other at a sync, and what follows from it."""

from __future__ import annotations

import enum
import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from ..errors import ScriptRefused
from . import _data


class Kind(enum.StrEnum):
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
    change: int | None = None
    """A checksum of what the updates have changed in a sample of the weights. 0 is for nothing, and
    None for a message that wasn't sent."""
    epoch: Sequence[int] = ()
    """Names the epoch of `Run.epochs` that the shard is in."""
    first_row: float | None = None
    """A checksum of the row with which the current pass over a stream began."""
    shard: int = 0
    position: int = 0
    """In an elastic job: the batches of the pass that the shard has behind it after this sync."""
    counters: dict[str, Any] | None = None
    """What a slow shard needs to skip to that position. None: it can't."""
    is_early: bool = False
    """The shard has skipped batches."""
    counter_starts: int | None = None
    """In the first round of an elastic job: see `Counters.starts`."""

    def encode(self) -> bytes:
        return json.dumps([self.kind.name, *self[1:]]).encode()

    @classmethod
    def decode(cls, data: bytes) -> Message:
        kind, *fields = json.loads(data)
        return cls(Kind[kind], *fields)


def decode_all(messages: Sequence[bytes]) -> list[Message]:
    return list(map(Message.decode, messages))


def of_shard(messages: Sequence[Message], shard: int) -> Message | None:
    """Returns None if the shard has missed the round."""
    return next((each for each in messages if each.shard == shard), None)


def check_kind(round: int, shard: int, own: Kind, messages: Sequence[Message]) -> None:
    """Raises ScriptRefused if a new process ends a committed round in another way."""
    accepted = of_shard(messages, shard)
    kinds = [accepted.kind] if accepted else [each.kind for each in messages]
    if own not in kinds:
        lengths = "" if accepted else "give all shards the same number of batches, "
        raise ScriptRefused(
            f"round {round} ended with {kinds[0].value}, but after a restart it ends with "
            f"{own.value}: {lengths}keep counters in run.state, use run.position in the place of "
            "enumerate, and let no sync depend on the time"
        )


def must_wait(own: Kind, messages: Sequence[Message]) -> bool:
    """Returns whether a shard joins the next round without updates."""
    return any(_BARRIERS.get(other.kind, 0) < _BARRIERS.get(own, 0) for other in messages)


def check(messages: Sequence[Message]) -> None:
    """Raises ScriptRefused if the shards of a round don't belong together."""
    main = messages[0]
    for other in messages:
        shard = other.shard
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
            raise different_data(f"shard {shard} has another data set than shard {main.shard}")
    _check_streams(messages)
    _check_elastic(messages)


def _check_streams(messages: Sequence[Message]) -> None:
    rows = [[each.first_row] for each in messages if each.first_row is not None]
    if not all(_data.are_equal(rows[0], row) for row in rows):
        raise ScriptRefused(
            "the stream begins with another row in each shard, so the shards would miss rows: "
            "give its generator one seed for all shards, or split it by run.shard without shard_of"
        )


def _check_elastic(messages: Sequence[Message]) -> None:
    """A shard that is slow or returns takes the position and the counters of another one."""
    if len({each.position for each in messages}) > 1:
        raise ScriptRefused(
            "the shards of this elastic job sync at different positions: give all the same number "
            "of batches, keep counters in run.state, and use run.position in the place of enumerate"
        )
    if len({each.counter_starts for each in messages} - {None}) > 1:
        raise ScriptRefused(
            "a counter of the loop begins at another value in each shard, and those of an elastic "
            "job take each other's counters: begin at the same value, and add the offset of "
            "run.shard where you use it"
        )


def have_same_batches(messages: Sequence[Message]) -> bool:
    changes = [each.change for each in messages if each.change]
    return len(set(changes)) < len(changes)


def different_data(finding: str) -> ScriptRefused:
    return ScriptRefused(
        f"{finding}: seed what shuffles or splits the data before run.shard_of, as with "
        "torch.manual_seed(0), and sort lists of files"
    )
