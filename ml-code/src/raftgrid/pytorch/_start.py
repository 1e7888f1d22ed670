"""Finds the state from which a new process continues its shard."""

from __future__ import annotations

import logging
from typing import NamedTuple

from .._common.limits import STATE_DOWNLOADS_MAX
from .._generated import exit_code
from .._trainer.backend import Backend, StateIsGone, StepInfo, with_closing_messages
from .._trainer.snapshot import Snapshot
from ..errors import ScriptRefused
from ._journal import Journal
from ._parts import Parts

_log = logging.getLogger("raftgrid")


class Start(NamedTuple):
    steps: list[StepInfo]
    """The committed steps since the state, and then the assigned one."""
    journal: Journal
    held: Snapshot | None = None
    """The file of the journal, if it is this shard's, and the cluster may lack it."""
    outdated: Parts | None = None
    """If the journal is a donor's: this shard's own last state, which may be empty."""


def next_step(backend: Backend) -> StepInfo:
    """Raises SystemExit if the task must stop."""
    step = backend.next_step()
    if step is None:
        raise SystemExit(exit_code.CANCELLED)
    return step


def find(backend: Backend) -> Start:
    """Waits for the first step of this process, and downloads its state. Raises ScriptRefused."""
    start = _find_any(backend)
    if _has_other_model(backend, start):
        _log.warning("raftgrid: the newest state comes from a wrong model, so an older one is used")
        backend.distrust_state()
        start = _find_any(backend)
        if _has_other_model(backend, start):
            raise ScriptRefused(
                f"the state of round {start.journal.round} comes from a model that a faulty node "
                "has computed: resume the job with --from-round and an earlier round"
            )
    return start


def _has_other_model(backend: Backend, start: Start) -> bool:
    """A worker can store a state before the cluster has compared its model (decision 0088)."""
    journal = start.journal
    # The rounds that a journal carries are committed, so their models were compared.
    if not journal.model_digest or journal.messages:
        return False
    backend.get_model(journal.round, start.steps[0].model_id)
    return backend.model_digest(journal.round) not in (b"", journal.model_digest)


def _find_any(backend: Backend) -> Start:
    for _ in range(STATE_DOWNLOADS_MAX - 1):
        step = next_step(backend)
        try:
            return _download(backend, step)
        except StateIsGone:
            if step.gradient_digest:  # it is too late for this verification
                return Start([step._replace(must_restart=True)], Journal(step.round, {}))
    return _download(backend, next_step(backend))


def _download(backend: Backend, step: StepInfo) -> Start:
    source = step.donor or step
    held = backend.get_held_state(source.held_state) if source.held_state else None
    if held:
        start = Start([step], Journal.from_file(step.round, held))
    else:
        start = Start(with_closing_messages([*source.replay, step]), _stored(backend, source))
    if step.donor is None:
        return start._replace(held=held)
    return start._replace(outdated=_stored(backend, step).state)


def _stored(backend: Backend, step: StepInfo) -> Journal:
    if not step.shard_state_artifact:
        return Journal(step.stored_round, {})
    file = backend.get_state(step.shard_state_artifact, step.shard)
    return Journal.from_file(step.stored_round, file)
