"""Yields the assignments of a trainer: the steps of the job, and before them the replays that the
states of their shards need."""

from __future__ import annotations

import logging
import time
from collections.abc import Generator, Iterator

from .._client import call_status
from ..errors import RaftgridError
from .assignment import Assignment
from .backend import StateIsGone, StepInfo
from .held_states import Held
from .snapshot import Snapshot
from .trainer import Trainer

_log = logging.getLogger("raftgrid")


class _ReplayIsGone(RaftgridError):
    """The replicas keep the models of a replay as long as they need its step."""


class _Cancelled(Exception):
    """The job no longer needs the step, as when another trainer was faster."""


def assignments(trainer: Trainer) -> Iterator[Assignment]:
    """Ends when the job needs no more steps of this trainer, or when it must stop. All ranks of an
    island get the same steps."""
    own = _of_first_rank(trainer)
    if trainer.island.size == 1:
        yield from own
        return
    current: Assignment | None = None

    def describe_next() -> tuple[StepInfo, Held, bool] | None:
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
    last: Held | None = None
    dropped: tuple[int, int] | None = None
    while (info := trainer.backend.next_step()) is not None:
        before = trainer.states.find(info)
        if before is None:
            started_s = time.monotonic()
            try:
                restored = yield from _restore(trainer, info)
            except _Cancelled:
                last = None
                continue
            except (_ReplayIsGone, StateIsGone):
                # A slow second computation isn't assigned again.
                if dropped == (info.round, info.shard):
                    raise
                dropped = (info.round, info.shard)
                last = None
                continue
            finally:
                trainer.repeated_s += time.monotonic() - started_s
            if restored is None:
                return
            before, last = restored
        assignment = Assignment(trainer, info, before, is_continued=before is last)
        yield assignment
        last = None if assignment.keeps_state else assignment.after
    trainer.keep_last_round()


def _restore(
    trainer: Trainer, info: StepInfo
) -> Generator[Assignment, None, tuple[Held, Held | None] | None]:
    """Gets the state of a shard from a worker. If none has it, it downloads the stored state, and
    yields the replays since. Returns the state before the step, and that of the last replay.
    Returns None if the script left one because it must stop."""
    backend = trainer.backend
    if info.held_state and (state := backend.get_held_state(info.held_state)):
        return Held(state), None
    stored = info.shard_state_artifact
    held = Held(backend.get_state(stored, info.shard) if stored else Snapshot())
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
        if not backend.is_assigned(info):
            raise _Cancelled
        held = replay.after
        last = None if replay.keeps_state else replay.after
    return held, last
