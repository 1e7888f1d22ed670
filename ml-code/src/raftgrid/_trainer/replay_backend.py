"""Gives a script committed steps for `gridctl job replay`, from a folder in the place of a cluster.

The script takes them for new steps, and gets the job's model after each one. Its process ends with
the last push, so the code behind its loop never runs.
"""

from __future__ import annotations

import fcntl
import os
import threading
import time
from pathlib import Path
from typing import NamedTuple, NoReturn

from .._aggregation.round_rule import RoundRule
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import File
from ..errors import RaftgridError
from .backend import GradientInfo, JobInfo, Outcome, PushResult, StepInfo
from .drain import exit_quietly
from .fingerprint import platform_fingerprint
from .job_folder import REFUSAL, JobFolder
from .replay_viewer import VIEWER, View
from .snapshot import Snapshot
from .sole_trainer import SoleTrainer

PLAN = "plan"
"""The key of a `Plan`."""
RESULT = "result"
"""The key of a `Result`."""
STATE_FILE = "state"
_POLL_S = 0.02


def model_file(folder: Path, version: int) -> Path:
    return folder / f"model-{version}"


class Plan(NamedTuple):
    info: JobInfo
    steps: list[StepInfo]
    """The first one names the stored state. The user has asked for the last one."""
    pins_shards: bool
    view: View


class Result(NamedTuple):
    digests: list[bytes]
    """Of each step of the plan."""
    gradient: GradientInfo
    """Of the last step, like the rest."""
    fingerprint: bytes
    rows: list[int]
    batches: list[str]


class ReplayBackend(SoleTrainer):
    """Stores nothing, and reports nothing to the job."""

    def __init__(self, path: Path) -> None:
        self._folder = JobFolder(path)
        self._plan: Plan = self._folder.get(PLAN)
        self._digests: list[bytes] = []
        self._next = self._plan.steps[0]
        self.info = self._plan.info
        self._ranks_lock = os.open(path / "ranks", os.O_RDWR | os.O_CREAT, 0o600)
        if int(os.environ.get("LOCAL_RANK", "") or 0) > 0:
            fcntl.lockf(self._ranks_lock, fcntl.LOCK_SH)
            threading.Thread(target=self._end_with_rank_0, daemon=True).start()

    def next_step(self) -> StepInfo:
        if self._next.round == self._plan.steps[-1].round:
            VIEWER.begin(self._plan.view, is_loop=self._plan.pins_shards)
        return self._next

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        digest = self.digest_of(step, raw)
        if step.round != self._next.round:
            return PushResult(Outcome.DUPLICATE, digest=digest)
        self._digests.append(digest)
        if len(self._digests) == len(self._plan.steps):
            fingerprint = platform_fingerprint()
            result = Result(self._digests, gradient, fingerprint, VIEWER.rows, VIEWER.batches)
            self._folder.put(result, RESULT)
            self._end()
        # With these fields, the trainer continues with the state that it has.
        self._next = self._plan.steps[len(self._digests)]._replace(
            previous_digest=digest,
            previous_round=step.round,
        )
        return PushResult(Outcome.ACCEPTED, digest=digest)

    def _end(self) -> NoReturn:
        """The other ranks end first. They would take the end of rank 0 for a failure."""
        fcntl.lockf(self._ranks_lock, fcntl.LOCK_EX)
        exit_quietly()

    def _end_with_rank_0(self) -> None:
        while not (self._folder.path / RESULT).exists():
            time.sleep(_POLL_S)
        exit_quietly()

    def get_model(self, version: int | None, model_id: bytes) -> tuple[int, bytes]:
        wanted = self._next.round if version is None else version
        try:
            return wanted, model_file(self._folder.path, wanted).read_bytes()
        except FileNotFoundError:
            raise RaftgridError(
                f"the script needs model {wanted}, which the replay lacks"
            ) from None

    def get_state(self, artifact: str, shard: int) -> Snapshot:
        with (self._folder.path / STATE_FILE).open("rb") as file:
            return Snapshot.of_file(file)

    def stop(self) -> None:
        raise RaftgridError(f"the script stops its job in round {self._next.round}")

    def report_refusal(self, reason: str) -> None:
        self._folder.put(reason, REFUSAL)

    def report_nondeterministic(self, operation: str) -> None:
        self.report_refusal(f"{operation} has no deterministic kernel on this machine")

    def init_model(self, file: File, rule: RoundRule) -> PushResult:
        return PushResult(Outcome.ACCEPTED)

    def needs_frozen(self, name: str) -> bool:
        return False

    def store_frozen(self, name: str, file: File) -> None:
        return None

    def has_ended(self) -> bool:
        return False

    def wait_for_offers(self) -> None:
        return None

    def final_version(self) -> int | None:
        return None

    def is_paused(self) -> bool:
        return False

    def should_stop(self) -> bool:
        return False

    def set_result(self, result_json: str) -> None:
        return None

    def close(self) -> None:
        return None
