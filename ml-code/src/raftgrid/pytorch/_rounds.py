"""The way of a pinned shard through the rounds of its job.

A replay is an ordinary run. At the sync of a committed round, the process sends only its digest,
which the ledger compares, and then loads the model that the job has made.

A sync has two halves: the shard sends its weights, and receives the next step. With a delay, the
script makes the first updates of that step between them (decision 0085).
"""

from __future__ import annotations

import contextlib
import logging
import sys
import zlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._common.limits import NEGLIGIBLE_WEIGHT
from .._generated import exit_code
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Params
from .._trainer.backend import BatchSpan, GradientInfo, Outcome, StepInfo, StoredState
from .._trainer.drain import Drain, exit_quietly
from .._trainer.replay_backend import ReplayBackend
from .._trainer.trainer import Trainer
from ..errors import RaftgridError, ScriptRefused
from . import _background, _messages, _start
from ._journal import Journal
from ._messages import Kind, Message
from ._pace import Pace
from ._parts import Parts
from ._stopwatch import Stopwatch
from ._uploads import Uploads, follows_evaluation
from ._weights import Contribution, Weights, without_equal_tensors

_log = logging.getLogger("raftgrid")


class Report(NamedTuple):
    """What only the ledger learns about a step."""

    metrics_json: str = "{}"
    batches: BatchSpan | None = None
    delay: int = 0


@dataclass
class _Sync:
    """A sync that has begun, but has not loaded the next model yet."""

    own: Message
    next_step: Callable[[], StepInfo] | None = None
    """Waits for the next step. Only rank 0 has it, and only if the ledger lacks this gradient."""
    next_state: Parts | None = None
    """The state of the next round, if the script has reached a place for it."""


class Rounds:
    """All ranks must call its methods together. They raise SystemExit if the task must stop."""

    def __init__(self, trainer: Trainer, weights: Weights) -> None:
        self.weights = weights
        self._trainer = trainer
        self._backend = trainer.backend
        self._island = trainer.island
        start = self._island.from_first(lambda: _start.find(self._backend))
        assigned = start.steps[-1]
        _obey_restart(assigned)
        self.shard = assigned.shard
        self.is_elastic = assigned.is_elastic
        self.stopwatch = Stopwatch()
        self._delayed: _Sync | None = None
        self._pace = Pace(self._backend)
        self._uploads = Uploads(self._backend, assigned)
        if start.held and self._island.rank == 0:
            self._uploads.offer(assigned, start.held)
        self.journal = start.journal
        self.outdated_state = start.outdated
        """If it isn't None, the journal has the state of a donor."""
        self._steps = deque(start.steps)
        """The current step, and the later ones that the job has reached."""
        self.round = self.journal.round
        """It is before the current step while the script passes the rounds of its journal."""
        self.is_same_script = (assigned.donor or assigned).has_same_program or self.is_replay
        """Otherwise the first state is that of a script which the user may have changed."""
        self._is_own_state = assigned.has_same_program and not assigned.donor
        Drain(self._hand_over).watch()

    @property
    def _step(self) -> StepInfo:
        return self._steps[0]

    @property
    def is_replay(self) -> bool:
        """Whether the job has committed the round that the script computes."""
        last = self._steps[-1]
        return bool(last.gradient_digest) or self.state_round < last.round

    @property
    def state_round(self) -> int:
        """The round that the script computes. During a delay, that is the next one."""
        return self.round + (self._delayed is not None)

    @property
    def follows_evaluation(self) -> bool:
        """See `_uploads.follows_evaluation`."""
        return self._delayed is None and follows_evaluation(self._step)

    @property
    def has_state(self) -> bool:
        """Whether a new process could begin in the current round."""
        if self._delayed is not None:
            return self._delayed.next_state is not None
        if self.round < self._step.round:
            return True
        return self.journal.round == self.round and self._is_own_state and bool(self.journal.state)

    def pace(self, updates: int, done_share: float) -> Message | None:
        """Call it after an update in an elastic job, outside of a delay. If the step ends here, it
        returns a message with the position at which the next one begins."""
        step = self._step
        if self.round < step.round:
            closing = self.journal.messages[self.round - self.journal.round]
        else:
            closing = _messages.decode_all(step.closing_messages)
        own = _messages.of_shard(closing, self.shard)
        if own is not None:
            return own if own.is_early and own.updates == updates else None
        if closing:
            return closing[0]  # the shard has missed this round, so no update counts
        if updates == step.early_updates:
            # The process ends with this replay, so any later position will do.
            return Message(Kind.STEPS, position=sys.maxsize, counters={})
        if self.is_replay or step.is_after_end:
            return None
        elapsed_s = self.stopwatch.elapsed_s
        return self._island.from_first(
            lambda: self._pace.if_late(step.round, done_share, elapsed_s)
        )

    def load_model(self) -> None:
        """Copies the model of the current round into the script's modules."""
        self.journal.note_loaded(self.round)
        self.weights.load(self._model(self.round))

    def has_weights_of_job(self) -> bool:
        """Returns whether the script's modules still have the bits of the current model."""
        is_equal = self.weights.equals(self._model(self.round))
        return self._island.from_first(lambda: is_equal)

    def state_of_weights(self, with_model: bool) -> dict[str, Any]:
        """See `Weights.state_dict`. The job's first gradients wait for their states, so these don't
        repeat the first model."""
        state = self.weights.state_dict(with_model)
        if self.state_round == 0:
            state["tensors"] = without_equal_tensors(state["tensors"], self._model(0))
        return state

    def keep(self, state: Parts) -> None:
        """Takes a state of the current round."""
        if self._delayed is not None:
            self._keep_early(self._delayed, state)
            return
        self.journal = self._journal_of(state)
        self._is_own_state = True
        if self._island.rank == 0 and not self.is_replay:
            self._uploads.offer(self._step, self.journal.file_of_state())

    def _journal_of(self, state: Parts) -> Journal:
        return Journal(self.round, state, self._backend.model_digest(self.round))

    def _keep_early(self, sync: _Sync, state: Parts) -> None:
        """The worker gets the state as soon as its round has begun."""
        sync.next_state = state
        wait_for_step = sync.next_step
        if wait_for_step is None:
            return
        journal = Journal(self.round + 1, state)

        def offer() -> StepInfo:
            step = wait_for_step()
            if step.round == journal.round:
                self._uploads.offer(step, journal.file_of_state())
            return step

        sync.next_step = _background.start(offer)

    def keep_final(self, state: Parts) -> None:
        """Takes the state behind a loop, for a script with more epochs. No restart uses it: the
        loop would be empty, and its variables undefined."""
        if self._island.rank == 0:
            self._uploads.offer_final(self._step, self._journal_of(state).file_of_state())

    def await_final(self) -> None:
        """Call it before the process ends, also after an error: the user may correct the code
        behind the loop, and resume the job."""
        try:
            self._uploads.await_final()
        except RaftgridError as error:
            _log.warning("raftgrid: the state behind the loop isn't stored: %s", error)

    def sync(self, own: Message, report: Report) -> list[Message] | None:
        """Ends the round, and loads the next model. Returns the messages of all shards, or None if
        the job has ended without this sync. Raises ScriptRefused."""
        has_changed = False
        while messages := self._receive(self._send(own, report)):
            has_changed |= any(each.updates for each in messages)
            if not _messages.must_wait(own.kind, messages):
                break
            own = own._replace(updates=0)
            report = Report(delay=report.delay)
        if messages is None:
            self._hand_over()
        if has_changed or messages is None:
            self._uploads.drop_final()
            with self.stopwatch.paused():
                self.load_model()
        else:
            self._follow_unchanged_model()
        return messages

    def _follow_unchanged_model(self) -> None:
        self._uploads.move_final(self._step)
        if not self.is_replay:
            # The next sync needs it, and the worker slows its uploads until it has served it.
            with self.stopwatch.paused():
                self._model(self.round)

    def begin_sync(self, own: Message, report: Report) -> None:
        """Ends the round without waiting for the next model. Call `merge` before the next sync."""
        self._uploads.drop_final()
        # `gridctl job replay` ends its process inside of the last push.
        overlaps = not isinstance(self._backend, ReplayBackend)
        self._delayed = self._send(own, report, overlaps)

    def merge(self, has_updates: bool) -> list[Message] | None:
        """Waits for the next model, and merges the script's own with it. Returns what `sync` does,
        or no messages if an earlier process has begun this sync."""
        sync = self._delayed
        self._delayed = None
        messages = [] if sync is None else self._receive(sync)
        with self.stopwatch.paused():
            if messages is None:
                self._hand_over()
            elif sync is not None and sync.next_state is not None:
                self.keep(sync.next_state)
            if has_updates and messages is not None:
                self.journal.note_loaded(self.round)
                self.weights.merge(self._model(self.round))
            else:
                self.load_model()
        return messages

    def await_push(self) -> Exception | None:
        """Call it when the script leaves its loop, so that its last sync counts however long that
        takes. Returns the error of the push. Other ranks needn't call it."""
        if self._delayed is not None and self._delayed.next_step is not None:
            try:
                with contextlib.suppress(SystemExit), self.stopwatch.paused():
                    self._delayed.next_step()
            except Exception as error:
                return error
        return None

    def _send(self, own: Message, report: Report, overlaps: bool = False) -> _Sync:
        sync = _Sync(own)
        step = self._step
        if self.round < step.round or step.is_after_end:
            return sync
        if self.is_replay:
            self.stopwatch.count_as_repeated()
            if not step.gradient_digest:  # the shard has missed this round
                return sync
        compute_s = self.stopwatch.take_step_s()
        with self.stopwatch.paused():
            result = self.weights.contribution(step) if own.updates else self.weights.unchanged()
            if step.gradient_digest:
                self._island.from_first(lambda: self._compare(result))
                if len(self._steps) == 1:
                    exit_quietly()  # the process was only there to verify
            elif self._island.rank == 0:
                info = self._describe(result, own, report, compute_s)
                sync.next_step = self._start_push(result.raw, info, overlaps)
        return sync

    def _receive(self, sync: _Sync) -> list[Message] | None:
        own = sync.own
        if self.round == self._step.round:
            if not self._step.is_after_end:
                self._advance(sync)
            if self.round == self._step.round:
                return None
            self.journal.messages.append(_messages.decode_all(self._step.sync_messages))
        messages = self.journal.messages[self.round - self.journal.round]
        _messages.check_kind(self.round, self.shard, own.kind, messages)
        self.round += 1
        _messages.check(messages)
        return messages

    def _advance(self, sync: _Sync) -> None:
        def wait() -> StepInfo:
            assert sync.next_step is not None
            return sync.next_step()

        if len(self._steps) == 1:
            with self.stopwatch.paused():
                self._steps.append(self._island.from_first(wait))
        self._steps.popleft()
        _obey_restart(self._step)

    def _compare(self, result: Contribution) -> None:
        step = self._step
        digest = self._backend.digest_of(step, result.raw)
        self._backend.send_digest(step.round, step.shard, digest, result.sketch)
        if digest != step.gradient_digest:
            _log.warning("raftgrid: the replay of round %d differs from the ledger", step.round)
            if self._backend.is_paused():
                raise SystemExit(exit_code.CANCELLED)

    def _describe(
        self, result: Contribution, own: Message, report: Report, compute_s: float
    ) -> GradientInfo:
        step = self._step
        # Even float64 keeps its bits with a weight of 1.
        weight = own.updates if step.num_shards > 1 else min(own.updates, 1)
        change = zlib.crc32(result.sketch) if any(result.sketch) else 0
        is_evaluation = step.is_elastic and own.kind is not Kind.STEPS
        needs_main = is_evaluation or follows_evaluation(step)
        state = self._uploads.for_gradient(step, needs_main)
        if state is None:
            file = self.journal.file_with_rounds(self._model)
            state = StoredState(self._backend.put_state(file, step.shard), 1)
        return GradientInfo(
            weight or NEGLIGIBLE_WEIGHT,
            report.metrics_json,
            state,
            rows=None,
            compute_s=compute_s,
            sketch=result.sketch,
            sync_message=own._replace(change=change, shard=step.shard).encode(),
            repeated_s=self.stopwatch.take_repeated_s(),
            batches=report.batches,
            needs_main=needs_main,
            delay=report.delay,
        )

    def _start_push(
        self, raw: RawGradient, info: GradientInfo, overlaps: bool
    ) -> Callable[[], StepInfo]:
        if not overlaps:
            step = self._push(raw, info)
            return lambda: step
        copy = self._backend.detach(raw)  # the next update changes the script's tensors

        def push_and_fetch() -> StepInfo:
            step = self._push(copy, info)
            if not step.must_restart:
                self._trainer.model(step.model_version, step.model_id)
            return step

        return _background.start(push_and_fetch)

    def _push(self, raw: RawGradient, info: GradientInfo) -> StepInfo:
        """Returns the next step."""
        step = self._step
        # A trainer gets its step again if the leader has withdrawn the gradient.
        while step.round == self.round and not (step.is_after_end or step.must_restart):
            pushed = self._backend.push(step, raw, info)
            if pushed.outcome is Outcome.REJECTED:
                raise ScriptRefused(f"round {step.round} was rejected: {pushed.reason}")
            step = _start.next_step(self._backend)
        return step

    def _model(self, version: int) -> Params:
        model_id = self._step.model_id if version == self._step.round else b""
        return self.journal.carried_model(version) or self._trainer.model(version, model_id)

    def _hand_over(self) -> None:
        """Lets a changed script resume the job in this round. Any thread can call it."""
        if self._island.rank > 0:
            return
        self._uploads.finish(self._step.round)
        if not self._backend.is_paused():
            self._backend.wait_for_offers()


def _obey_restart(step: StepInfo) -> None:
    if step.must_restart:
        _log.warning("raftgrid: the job restarts this trainer; gridctl task describe says why")
        exit_quietly()
