"""The process of one run. It runs the script, records what that computes, and ends it early."""

from __future__ import annotations

import hashlib
import os
import pickle
import runpy
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from .._aggregation.round_rule import RoundRule
from .._common.limits import SELFTEST_RECORDS_BYTES_MAX
from .._tensors import gradient_encoding, pytree, tensor_file, torch_module
from .._tensors.raw_gradient import RawGradient
from .._trainer.backend import GradientInfo, Outcome, PushResult, StepInfo
from .._trainer.fingerprint import platform_fingerprint
from .._trainer.local_backend import LocalBackend
from ..job import Job
from ._record import FIRST_MODEL, PUSH, Place, Record, summarize


class Plan(NamedTuple):
    """How far a run goes."""

    last: Place
    """Its `shard` counts the steps of the round, in the order of this run."""
    budget_s: float | None = None
    """Time from the first model on. None: the run must reach `last`."""
    reversed_rounds: int = 0
    """So many rounds begin with their last shard."""


class Recording(NamedTuple):
    records: dict[Place, Record]
    fingerprint: str
    has_pinned_shards: bool
    """The script uses `Run` or a callback, and needs the other self-test."""


class _Recorder:
    def __init__(self, plan: Plan, result: Path) -> None:
        self.plan = plan
        self._result = result
        self._records: dict[Place, Record] = {}
        self._size_bytes = 0
        self._started_s = 0.0

    def add(
        self, place: Place, position: int, arrays: tensor_file.Params, metadata: object = None
    ) -> None:
        """Ends the process after the last record. `position` counts the earlier steps of the
        round."""
        if place in self._records:
            self.end()  # the script begins a second job, which it can't do on a cluster
        record = Record({name: summarize(array) for name, array in arrays.items()}, metadata)
        self._records[place] = record
        self._size_bytes += sum(each.sketch.nbytes for each in record.tensors.values())
        if place == FIRST_MODEL:
            self._started_s = time.monotonic()
        elif place._replace(shard=position) >= self.plan.last or self._is_over_budget():
            self.end()

    def _is_over_budget(self) -> bool:
        if self.plan.budget_s is None:
            return False
        return (
            time.monotonic() - self._started_s >= self.plan.budget_s
            or self._size_bytes >= SELFTEST_RECORDS_BYTES_MAX
        )

    def end(self, has_pinned_shards: bool = False) -> NoReturn:
        """Raises no exception, because the script might catch it, or save its model on the way
        out."""
        with self._result.open("wb") as file:
            pickle.dump(
                Recording(self._records, platform_fingerprint().decode(), has_pinned_shards), file
            )
        sys.stdout.flush()
        os._exit(0)


class _Backend(LocalBackend):
    def __init__(self, recorder: _Recorder, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if "raftgrid.pytorch" in sys.modules:
            recorder.end(has_pinned_shards=True)
        self._recorder = recorder
        self._updates = 0

    def _next_shard(self, round: int) -> int:
        self._updates = 0
        position = super()._next_shard(round)
        return (
            self.info.num_shards - 1 - position
            if round < self._recorder.plan.reversed_rounds
            else position
        )

    def init_model(self, file: tensor_file.File, rule: RoundRule) -> PushResult:
        result = super().init_model(file, rule)
        if result.outcome is Outcome.ACCEPTED:
            model = self._models[0]
            self._recorder.add(
                FIRST_MODEL, 0, tensor_file.from_bytes(model), tensor_file.description(model)
            )
        return result

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        position = len(self._accepted)
        result = super().push(step, raw, gradient)
        if result.outcome is Outcome.ACCEPTED:
            data = self._accepted[step.shard].data
            arrays = gradient_encoding.decode(tensor_file.from_bytes(self._models[-1]), data)
            metadata = gradient.weight, hashlib.sha256(data).digest()
            self._recorder.add(Place(step.round, step.shard, PUSH), position, arrays, metadata)
        return result

    def record_update(self, names: dict[int, str], optimizer: Any) -> None:
        """Records the gradients, because a small rate would hide their differences in the
        weights."""
        own = (
            each
            for group in optimizer.param_groups
            for each in group["params"]
            if each.grad is not None
        )
        gradients = {
            names.get(id(each), f"parameter {at}"): each.grad for at, each in enumerate(own)
        }
        if gradients and self._step is not None and self._step.shard not in self._accepted:
            self._updates += 1
            place = Place(self._step.round, self._step.shard, self._updates)
            self._recorder.add(place, len(self._accepted), torch_module.arrays(gradients))


class _Job(Job):
    _backend: _Backend

    def init_model(self, params: Any, *args: Any, **options: Any) -> PushResult:
        result = super().init_model(params, *args, **options)
        if result.outcome is Outcome.ACCEPTED and "torch" in sys.modules:
            from torch.optim.optimizer import register_optimizer_step_post_hook

            named = torch_module.all_parameters(params) if pytree.is_module(params) else {}
            names = {id(parameter): name for name, parameter in named.items()}
            register_optimizer_step_post_hook(
                lambda optimizer, *_: self._backend.record_update(names, optimizer)
            )
        return result


def main() -> None:
    """The arguments are the file of a plan, the file for the recording, the script and its
    arguments."""
    plan, result, *sys.argv = sys.argv[1:]
    recorder = _Recorder(pickle.loads(Path(plan).read_bytes()), Path(result))
    sys.path[0] = os.path.dirname(sys.argv[0])
    # `raftgrid.init` makes these two.
    vars(sys.modules[Job.__module__]).update(Job=_Job, LocalBackend=partial(_Backend, recorder))
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except SystemExit as stop:
        if stop.code:
            raise
    recorder.end()
