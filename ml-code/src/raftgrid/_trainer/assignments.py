"""Yields the assignments of a trainer: the steps of the job, and before them the replays that the
states of their shards need."""

from __future__ import annotations

import logging
from typing import Generator, Iterator, Optional, Tuple

from .._client import call_status
from ..errors import RaftgridError
from .assignment import Assignment
from .backend import StepInfo
from .held_states import Held
from .snapshot import Snapshot
from .trainer import Trainer

_log = logging.getLogger("raftgrid")


class _ReplayIsGone(RaftgridError):
    """The replicas keep the models of a replay as long as they need its step."""


def assignments(trainer: Trainer) -> Iterator[Assignment]:
    """Ends when the job needs no more steps of this trainer, or when it must stop. All ranks of an
    island get the same steps."""
    own = _of_first_rank(trainer)
    if trainer.island.size == 1:
        yield from own
        return
    current: Optional[Assignment] = None

    def describe_next() -> Optional[Tuple[StepInfo, Held, bool]]:
        nonlocal current
        current = next(own, None)
        if current is None:
            return None
        return (current.info, Held(current.before.state), current.is_continued)

    while True:
        described = trainer.island.from_first(describe_next)
        trainer.share_local_model()
        if described is None:
            return
        yield current or Assignment(trainer, *described)


def _of_first_rank(trainer: Trainer) -> Iterator[Assignment]:
    last: Optional[Held] = None
    dropped: Optional[Tuple[int, int]] = None
    while (info := trainer.backend.next_step()) is not None:
        before = trainer.states.find(info)
        if before is None:
            try:
                restored = yield from _restore(trainer, info)
            except _ReplayIsGone:
                # A slow second computation isn't assigned again.
                if dropped == (info.round, info.shard):
                    raise
                dropped = (info.round, info.shard)
                last = None
                continue
            if restored is None:
                return
            before, last = restored
        if trainer.states.has_upload(info, before):
            trainer.model(
                info.model_version, info.model_digest
            )  # first, so that it has the link to itself
        trainer.states.begin_step(info, before)
        assignment = Assignment(trainer, info, before, is_continued=before is last)
        yield assignment
        last = None if assignment.keeps_state else assignment.after
    trainer.keep_last_round()


def _restore(
    trainer: Trainer, info: StepInfo
) -> Generator[Assignment, None, Optional[Tuple[Held, Optional[Held]]]]:
    """Downloads the stored state of a shard, and yields the replays since. Returns the state before
    the step, and that of the last replay. Returns None if the script left one because it must
    stop."""
    stored = info.shard_state_artifact
    state = trainer.backend.get_state(stored, info.shard) if stored else Snapshot()
    held = Held(state, was_restored=True)
    last = None
    for earlier in info.replay:
        replay = Assignment(trainer, earlier, held, is_continued=held is last)
        try:
            replay.model()
        except RaftgridError as error:
            if not call_status.is_not_found(error):
                raise
            if info.replay[0].round + len(info.replay) == info.round:
                raise _ReplayIsGone(f"{info} needs a replay of {earlier}: {error}") from error
            # The shard has missed rounds, so the job isn't reproducible anyway.
            _log.warning(
                "%s can't be replayed, so its shard continues with the state before it: %s",
                earlier,
                error,
            )
            continue
        yield replay
        if replay.after is None:
            return None
        held = replay.after
        last = None if replay.keeps_state else replay.after
    return held, last
