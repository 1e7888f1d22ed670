"""The way of a pinned shard through the rounds of its job.

A replay is an ordinary run. At the sync of a committed round, the process sends only its digest,
which the ledger compares, and then loads the model that the job has made.
"""

from __future__ import annotations

import logging
import zlib
from collections import deque
from typing import List, Optional, Tuple

from .._common.limits import NEGLIGIBLE_WEIGHT
from .._generated import exit_code
from .._tensors.tensor_file import Params
from .._trainer.backend import GradientInfo, Outcome, StepInfo, StoredState
from .._trainer.drain import Drain
from .._trainer.trainer import Trainer
from ..errors import ScriptRefused
from . import _messages
from ._journal import Journal
from ._messages import Message
from ._parts import Parts
from ._stopwatch import Stopwatch
from ._uploads import Uploads
from ._weights import Contribution, Weights

_log = logging.getLogger("raftgrid")


class Rounds:
    """All ranks must call its methods together. They raise SystemExit if the task must stop."""

    def __init__(self, trainer: Trainer, weights: Weights) -> None:
        self.weights = weights
        self._trainer = trainer
        self._backend = trainer.backend
        self._island = trainer.island
        assigned = self._island.from_first(self._next_step)
        self.stopwatch = Stopwatch()
        self._uploads = Uploads(self._backend, assigned)
        self.journal, replay = self._island.from_first(lambda: self._download(assigned))
        self._steps = deque([*replay, assigned])
        """The current step, and the later ones that the job has reached."""
        self.round = self.journal.round
        """It is before the current step while the script passes the rounds of its journal."""
        self.is_same_script = assigned.has_same_program or self.is_replay
        """Otherwise the first state is that of a script which the user may have changed."""
        self._is_own_state = assigned.has_same_program
        self._final_artifact = ""
        """The state behind the script's loop, until the next update."""
        Drain(self._hand_over).watch()

    @property
    def _step(self) -> StepInfo:
        return self._steps[0]

    @property
    def is_replay(self) -> bool:
        return len(self._steps) > 1 or self.round < self._step.round

    @property
    def has_state(self) -> bool:
        """Whether a new process could begin in the current round."""
        return self.journal.round == self.round and self._is_own_state and bool(self.journal.state)

    def load_model(self) -> None:
        """Copies the model of the current round into the script's modules."""
        self.journal.note_loaded(self.round)
        self.weights.load(self._model(self.round))

    def keep(self, state: Parts) -> None:
        """Takes a state of the current round."""
        self.journal = Journal(self.round, state)
        self._is_own_state = True
        if self._island.rank == 0 and not self.is_replay:
            self._uploads.offer(self._step, self.journal.file_of_state())

    def keep_final(self, state: Parts) -> None:
        """Stores the state behind a loop, for a script with more epochs. No restart uses it: the
        loop would be empty, and its variables undefined."""
        if self._island.rank == 0:
            file = Journal(self.round, state).file_of_state()
            self._final_artifact = self._backend.put_state(file, self._step.shard)
            self._backend.name_final_state(self._step, self._final_artifact)

    def sync(self, own: Message, metrics_json: str) -> Optional[List[Message]]:
        """Ends the round, and loads the next model. Returns the messages of all shards, or None if
        the job has ended without this sync. Raises ScriptRefused."""
        has_changed = False
        while messages := self._exchange(own, metrics_json):
            _messages.check(messages)
            has_changed |= any(each.updates for each in messages)
            if not _messages.must_wait(own.kind, messages):
                break
            own = own._replace(updates=0)
            metrics_json = "{}"
        if messages is None:
            self._hand_over()
        if has_changed or messages is None:
            self._final_artifact = ""
            self.load_model()
        elif self._final_artifact:
            self._backend.name_final_state(self._step, self._final_artifact)
        self.stopwatch.take_step_s()
        return messages

    def _exchange(self, own: Message, metrics_json: str) -> Optional[List[Message]]:
        if self.round == self._step.round:
            if not self._step.is_after_end:
                self._finish_step(own, metrics_json)
            if self.round == self._step.round:
                return None
            self.journal.messages.append(list(map(Message.decode, self._step.sync_messages)))
        messages = self.journal.messages[self.round - self.journal.round]
        accepted = messages[self._step.shard].kind
        if accepted is not own.kind:
            raise ScriptRefused(
                f"round {self.round} ended with {accepted.value}, but after a restart it ends with "
                f"{own.kind.value}: keep counters in run.state, use run.position in the place of "
                "enumerate, and let no sync depend on the time"
            )
        self.round += 1
        return messages

    def _finish_step(self, own: Message, metrics_json: str) -> None:
        weights = self.weights
        result = weights.contribution(self._step) if own.updates else weights.unchanged()
        if self._step.gradient_digest:
            self._island.from_first(lambda: self._compare(result))
        else:
            later = self._island.from_first(lambda: self._push(result, own, metrics_json))
            self._steps.append(later)
        self._steps.popleft()

    def _compare(self, result: Contribution) -> None:
        step = self._step
        digest = result.file.sha256()
        self._backend.send_digest(step.round, step.shard, digest, result.sketch)
        self.stopwatch.count_as_repeated()
        if digest != step.gradient_digest:
            _log.warning("raftgrid: the replay of round %d differs from the ledger", step.round)
            if self._backend.is_paused():
                raise SystemExit(exit_code.CANCELLED)

    def _push(self, result: Contribution, own: Message, metrics_json: str) -> StepInfo:
        """Returns the next step."""
        step = self._step
        # Even float64 keeps its bits with a weight of 1.
        weight = own.updates if step.num_shards > 1 else min(own.updates, 1)
        change = zlib.crc32(result.sketch) if any(result.sketch) else 0
        compute_s = self.stopwatch.take_step_s()
        state = self._uploads.for_gradient(step)
        if state is None:
            file = self.journal.file_with_rounds(self._model)
            state = StoredState(self._backend.put_state(file, step.shard), 1)
        info = GradientInfo(
            weight or NEGLIGIBLE_WEIGHT,
            metrics_json,
            state,
            rows=None,
            compute_s=compute_s,
            sketch=result.sketch,
            sync_message=own._replace(change=change).encode(),
            repeated_s=self.stopwatch.take_repeated_s(),
        )
        # A trainer gets its step again if the leader has withdrawn the gradient.
        while step.round == self.round and not step.is_after_end:
            pushed = self._backend.push(step, result.file, info)
            if pushed.outcome is Outcome.REJECTED:
                raise ScriptRefused(f"round {step.round} was rejected: {pushed.reason}")
            step = self._next_step()
        return step

    def _next_step(self) -> StepInfo:
        step = self._backend.next_step()
        if step is None:
            raise SystemExit(exit_code.CANCELLED)
        return step

    def _download(self, step: StepInfo) -> Tuple[Journal, Tuple[StepInfo, ...]]:
        """Returns the newest state before a step, and the steps between them."""
        if step.held_state and (held := self._backend.get_held_state(step.held_state)):
            self._uploads.offer(step, held)
            return Journal.from_file(step.round, held), ()
        if not step.shard_state_artifact:
            return Journal(step.stored_round, {}), step.replay
        file = self._backend.get_state(step.shard_state_artifact, step.shard)
        return Journal.from_file(step.stored_round, file), step.replay

    def _model(self, version: int) -> Params:
        digest = self._step.model_digest if version == self._step.round else b""
        return self.journal.carried_model(version) or self._trainer.model(version, digest)

    def _hand_over(self) -> None:
        """Lets a changed script resume the job in this round. Any thread can call it."""
        if self._island.rank > 0:
            return
        self._uploads.finish(self._step.round)
        if not self._backend.is_paused():
            self._backend.wait_for_offers()
