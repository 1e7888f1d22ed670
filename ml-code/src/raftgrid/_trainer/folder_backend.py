"""Runs one pinned shard against a `JobFolder`, with the arithmetic of a cluster. The self-test uses
it to kill a script at chosen rounds."""

from __future__ import annotations

import dataclasses
import os
import signal
import time
import uuid
from pathlib import Path

from .._aggregation.round_rule import RoundRule
from .._generated.wire_limits import REPLAYED_ROUNDS_MAX
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import File
from . import job_folder
from .backend import GradientInfo, JobInfo, Outcome, PushResult, StateId, StepInfo, StoredState
from .job_folder import Contribution, JobFolder
from .snapshot import Snapshot
from .sole_trainer import SoleTrainer

_POLL_S = 0.005


class FolderBackend(SoleTrainer):
    """The process kills itself in the place of a push if the folder has the key `kill` for it.
    Each new process replays a round, which tests its state."""

    def __init__(self, path: Path, shard: int) -> None:
        self._folder = JobFolder(path)
        self._shard = shard
        self._rule = RoundRule()
        self._round = 0
        self._kept: tuple[int, str] | None = None
        """The next round and the artifact of the newest state."""
        settings = self._folder.get(job_folder.SETTINGS)
        self.info: JobInfo = dataclasses.replace(settings, task_id=f"local/trainer-{shard}")

    def init_model(self, file: File, rule: RoundRule) -> PushResult:
        self._rule = rule
        if self._shard == 0:
            self._folder.put((bytes(file), None), "model", 0)
            self._folder.put(True, "open", 0)
        while not self._folder.get("open", 0) and not self.is_paused():
            time.sleep(_POLL_S)
        return PushResult(Outcome.ACCEPTED)

    def next_step(self) -> StepInfo | None:
        while not self.is_paused():
            has_ended = self.has_ended()
            if self._commit():
                self._round += 1
            elif has_ended or not self._folder.contribution(self._round, self._shard):
                return self._step_with_state()._replace(is_after_end=has_ended)
            else:
                time.sleep(_POLL_S)
        return None

    def _commit(self) -> bool:
        """Makes the next model if it can, and returns whether that exists."""
        folder = self._folder
        round = self._round
        if folder.get("open", round + 1):
            return True
        weights = [each.info.weight for each in folder.contributions(round)]
        if not weights:
            return False
        files = [folder.get("gradient", round, shard) for shard in range(len(weights))]
        model, state = folder.get("model", round)
        after = self._rule.next_model(model, state, list(zip(weights, files)), round)
        folder.put(after, "model", round + 1)
        folder.put(True, "open", round + 1)
        folder.delete("model", round - REPLAYED_ROUNDS_MAX)
        for shard in range(len(weights)):
            folder.delete("gradient", round - 1, shard)
        return True

    def _step_with_state(self) -> StepInfo:
        step = self._step(self._round)._replace(gradient_digest=b"")
        last = self._folder.contribution(self._round - 1, self._shard)
        if last is None:
            return step
        artifact, replayed_rounds = last.info.state
        replay = tuple(map(self._step, range(self._round - replayed_rounds, self._round)))
        return step._replace(shard_state_artifact=artifact, replay=replay, has_same_program=True)

    def _step(self, round: int) -> StepInfo:
        own = self._folder.contribution(round, self._shard)
        before = self._folder.contributions(round - 1)
        return StepInfo(
            round,
            self._shard,
            self.info.num_shards,
            seed=0,
            model_version=round,
            gradient_digest=own.digest if own else b"",
            sync_messages=tuple(each.info.sync_message for each in before),
        )

    def await_pace(self, round: int) -> bytes:
        return b""

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        file = raw.encode()
        folder = self._folder
        if folder.get("kill", step.round, step.shard):
            folder.delete("kill", step.round, step.shard)
            os.killpg(0, signal.SIGKILL)
        if self._kept is not None and self._kept[0] == step.round:
            gradient = gradient._replace(state=StoredState(self._kept[1], 1))
        folder.put(bytes(file), "gradient", step.round, step.shard)
        folder.put(Contribution(file.blake3(), gradient), "contribution", step.round, step.shard)
        last = folder.contribution(step.round - 1, step.shard)
        older = folder.contribution(step.round - 2, step.shard)
        if last and older and older.info.state.artifact != last.info.state.artifact:
            folder.delete("state", older.info.state.artifact)
        return PushResult(Outcome.ACCEPTED)

    def send_digest(self, round: int, shard: int, digest: bytes, sketch: bytes) -> None:
        if digest != self._step(round).gradient_digest:
            self._folder.put(f"round {round} of shard {shard}", job_folder.MISMATCH)

    def get_model(self, version: int | None, model_id: bytes) -> tuple[int, bytes]:
        wanted = self._round if version is None else version
        model, _ = self._folder.get("model", wanted)
        return wanted, model

    def get_state(self, artifact: str, shard: int) -> Snapshot:
        return Snapshot([self._folder.get("state", artifact)])

    def put_state(self, file: File, shard: int) -> str:
        artifact = uuid.uuid4().hex
        self._folder.put(bytes(file), "state", artifact)
        return artifact

    def keep_state(self, name: StateId, state: Snapshot) -> None:
        self._kept = (name.next_round, self.put_state(state, name.shard))

    def await_state(self, shard: int) -> str:
        assert self._kept is not None
        return self._kept[1]

    def first_value(self, name: str, own: bytes) -> bytes:
        """Returns the value of the first process that has called it with this name."""
        self._folder.put(own, "first", name)
        return self._folder.get("first", name)

    def report_refusal(self, reason: str) -> None:
        self._folder.put(reason, job_folder.REFUSAL)

    def report_nondeterministic(self, operation: str) -> None:
        self._folder.put(operation, job_folder.NONDETERMINISTIC)

    def is_paused(self) -> bool:
        return self._folder.get(job_folder.REFUSAL) is not None

    def should_stop(self) -> bool:
        return self.is_paused()

    def has_ended(self) -> bool:
        return bool(self._folder.get(job_folder.ENDED))

    def stop(self) -> None:
        self._folder.put(True, job_folder.ENDED)

    def set_result(self, result_json: str) -> None:
        print(f"result {result_json}", flush=True)

    def needs_frozen(self, name: str) -> bool:
        return False

    def store_frozen(self, name: str, file: File) -> None:
        return None

    def wait_for_offers(self) -> None:
        return None

    def final_version(self) -> int | None:
        return None

    def close(self) -> None:
        return None
