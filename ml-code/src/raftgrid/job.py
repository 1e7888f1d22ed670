"""Connects a script to its job: steps, models and the result."""

from __future__ import annotations

import math
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, TypeVar, overload

from ._aggregation.round_rule import RoundRule
from ._client import artifacts
from ._client.control_plane import client_from_environment
from ._common.limits import SHOULD_STOP_CACHE_S
from ._generated.wire_limits import ROUNDS_MAX
from ._script import checks
from ._tensors.tensor_file import Params
from ._trainer.assignment import Assignment
from ._trainer.assignments import assignments
from ._trainer.backend import Backend, JobInfo, Outcome, PushResult
from ._trainer.folder_backend import FolderBackend
from ._trainer.loaders import end_workers_with_each_pass
from ._trainer.local_backend import LocalBackend
from ._trainer.replay_backend import ReplayBackend
from ._trainer.reports import result_json
from ._trainer.trainer import Trainer
from ._trainer.workerd_backend import WorkerdBackend, parse_config
from .combine import Combination
from .errors import RaftgridError, ScriptRefused
from .kv import Keys
from .optimizer import SGD, Optimizer
from .schedule import Schedule
from .seeds import new_secret, seed_generators
from .step import Step

__all__ = ["Job", "Outcome", "PushResult", "Step", "init"]

DEFAULT_ROUNDS = 20
P = TypeVar("P")


class Job:
    """The job of this process. `raftgrid.init` returns it."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._trainer = Trainer(backend)
        self._should_stop_asked_s = -math.inf
        self._should_stop = False
        self._assignment: Assignment | None = None
        """The step that `rounds` has yielded last, until it ends."""
        self._last_round: int | None = None
        """Set by `stop`."""

    @property
    def _info(self) -> JobInfo:
        return self._backend.info

    @property
    def job_id(self) -> str:
        """Name of the job; "local" without a cluster."""
        return self._info.job_id

    @property
    def task_id(self) -> str:
        """Id of the task; "local" without a cluster."""
        return self._info.task_id

    @property
    def node_id(self) -> str:
        """Name of the worker that runs this process."""
        return self._info.node_id

    @property
    def attempt(self) -> int:
        """Number of this attempt of the task, from 1. A gradient must not depend on it."""
        return self._info.attempt

    @property
    def num_shards(self) -> int:
        """Number of shards of a train job; 0 for other tasks."""
        return self._info.num_shards

    @property
    def num_rounds(self) -> int:
        """Number of rounds of a train job."""
        return self._info.rounds

    @property
    def seed(self) -> int:
        """Seed of the job. Make the first parameters from it. It is public, also in a private
        job."""
        return self._info.seed

    @property
    def is_private(self) -> bool:
        """True if each step has secret random numbers, and `state` is refused.
        Without a cluster, RAFTGRID_PRIVATE=1 turns it on."""
        return self._trainer.is_private

    @property
    def rank(self) -> int:
        """The variable RANK, or 0. In a train job, it is the place of this process in its
        island."""
        return int(os.environ.get("RANK", "0") or 0)

    @property
    def num_ranks(self) -> int:
        """Number of processes of this trainer: the `processes` of a train job, or those that
        torchrun has started. 1 for other tasks."""
        return self._trainer.island.size

    @property
    def config(self) -> dict[str, Any]:
        """The `config` of the job file."""
        return dict(self._info.config)

    @property
    def is_local(self) -> bool:
        """True without a cluster."""
        return self._trainer.is_local

    @property
    def should_stop(self) -> bool:
        """True when the task must end: at a cancel, a drain, a preemption, a spot notice or its
        time limit. Save your work, and end the process. It is cheap enough for an inner loop.

        After the main thread has read it once, SIGTERM sets it and no longer ends the process.

        Raises:
            LeaseLost: the task has ended, or belongs to another attempt.
        """
        self._trainer.drain.leave_to_script()
        return self._trainer.drain.was_signalled or self._worker_asks_to_stop()

    def _worker_asks_to_stop(self) -> bool:
        now_s = time.monotonic()
        if now_s - self._should_stop_asked_s >= SHOULD_STOP_CACHE_S:
            self._should_stop = self._backend.should_stop()
            self._should_stop_asked_s = now_s
        return self._should_stop

    def should_all_stop(self) -> bool:
        """Like `should_stop`, but with the same answer on all ranks of this trainer. All must call
        it."""
        return any(self._trainer.island.gather(self.should_stop))

    @property
    def model_sha256(self) -> str:
        """SHA-256 of the model that was loaded last, in hexadecimal digits; "" before the first."""
        return self._trainer.model_sha256()

    @property
    def kv(self) -> Keys:
        """Replicated keys. Only the newest attempt of the task can write them.

        Raises:
            RaftgridError: there is no cluster.
        """
        self._require_cluster("job.kv")
        return Keys.for_task()

    def artifact(self, name: str) -> bytes:
        """Returns the bytes of an artifact: an id, a name, `JOB/model@latest` or `JOB/model@7`. It
        waits while the cluster is down.

        Raises:
            AccessDenied: the task may not read it.
            TransferError: the download was corrupt several times.
            RaftgridError: it doesn't exist, there is no cluster, or this process is a fork, such as
                a worker of a `DataLoader`.
        """
        self._require_cluster("job.artifact")
        data = artifacts.get(client_from_environment(waits=True), name)
        if data is None:
            raise RaftgridError(f"artifact {name!r} does not exist")
        return data

    def init_model(
        self,
        params: Any,
        optimizer: Optimizer | None = None,
        *,
        schedule: Schedule | None = None,
        combine: Combination | None = None,
        bits: int = 32,
        trained_later: Any = (),
        store_frozen: bool | None = None,
    ) -> PushResult:
        """Offers the first model. Call it in every process, before `rounds`.

        The job takes the model of one process, with its optimizer, schedule and combination. In the
        others, and after a restart, the model is only compared.

        Args:
            params: float32 or float64 arrays of any shape, at most 256 GiB, as a dict or a tree. Or
                a `torch.nn.Module` with its buffers. They must be the same in every process, so
                make them from `job.seed`. Parameters with `requires_grad=False` are frozen: the
                model has only their SHA-256, and they must not change.
            optimizer: makes the next model from the gradients of a round. The default is `SGD()`.
            schedule: changes the learning rate over the rounds. The default is a constant one.
            combine: combines the gradients of a round into one. The default is that of the job,
                usually `Mean()`.
            bits: 32, 16, 8 or 4 for each float32 value of a gradient. Fewer bits suit slow links.
                16 is bfloat16. With 8 and 4, the update of each round is quantized too. Later
                rounds don't make up for the rounding. Buffers and float64 aren't quantized.
            trained_later: layers, parameters and buffers of the module that are frozen now, but
                that the script unfreezes or changes later. They are in the model.
            store_frozen: whether the cluster stores the frozen tensors once, for `raftgrid.export`.
                The default is True, except for an adapter of PEFT.

        Returns:
            The outcome MISMATCH if this process made another model. Training continues with the
            model of the job, but isn't reproducible.

        Raises:
            TensorFileError: a parameter is no array, or has another dtype.
            TypeError: the optimizer isn't one of `raftgrid.optimizer`.
            ValueError: FedAvg has a schedule, `bits` isn't 32, 16, 8 or 4, or `trained_later`
                isn't a part of the module.
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the model is empty or not finite, or the job has other frozen tensors.
        """
        rule = RoundRule(
            optimizer or SGD(), schedule, None if combine is None else combine.rule(), bits
        )
        result = self._trainer.init_model(params, rule, trained_later, store_frozen)
        if result.outcome is Outcome.MISMATCH:
            self.log("the first model differs from that of the job", reason=result.reason)
        return result

    def rounds(self) -> Iterator[Step]:
        """Yields the steps of this process, from the current round on.

        It waits for work. It ends when the job needs no more steps of this process, or when the
        task must stop. If it takes over a shard with a large state, it first yields the steps since
        that state was stored: see `Step.is_replay`.

        Each step begins with `seed_generators(step.seed)`. So code without seeds of its own, such
        as a `DataLoader` that shuffles, does the same when the step is repeated. In a private job,
        the generators get a new secret instead.

        Raises:
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the job has failed, or a step was neither pushed nor skipped.
        """
        if self.num_rounds == ROUNDS_MAX:
            why = "job.rounds() ends after the job's rounds, and this job has none: add --rounds N"
            self._backend.report_refusal(why)
            raise ScriptRefused(why)
        if not self.is_local:
            with self._trainer.refusals():
                checks.check_loops()
        try:
            for assignment in assignments(self._trainer):
                if self._last_round is not None and assignment.info.round > self._last_round:
                    self._stop_now()
                    continue
                step = Step(assignment)
                self._assignment = assignment
                end_workers_with_each_pass()
                seed_generators(new_secret() if self.is_private else step.seed)
                yield step
                if (
                    not assignment.is_answered
                    and self._last_round is None
                    and not self._worker_asks_to_stop()
                ):
                    # The cluster would wait for this shard forever.
                    hint = "call step.push, or step.skip if the shard has no data"
                    raise RaftgridError(f"{step!r} was not pushed: {hint}")
        except GeneratorExit:
            if self._last_round is not None:
                self._stop_now()
            raise
        finally:
            self._assignment = None
            self._trainer.drain.close()

    def stop(self) -> None:
        """Completes the job as a success, before its last round. `rounds` then ends in all
        trainers, and their scripts go on.

        Call it in a step, in the place of `push`. The step's model is then the final one. After a
        push, the job ends with that round, but a crash in between loses the decision.

        Raises:
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the job has no model.
        """
        if self._assignment is not None and self._assignment.is_answered:
            self._last_round = self._assignment.info.round
        else:
            self._last_round = -1
            self._stop_now()

    def _stop_now(self) -> None:
        self._trainer.island.from_first(self._backend.stop)

    @overload
    def load_final(self, params: None = None) -> Params: ...
    @overload
    def load_final(self, params: P) -> P: ...
    def load_final(self, params: Any = None) -> Any:
        """Like `Step.load`, for the model after the last round. It raises the same exceptions.

        Call it after `rounds` has ended. Call `eval()` before you use a module, as always in
        PyTorch.
        """
        return self._trainer.load(self._backend.final_version(), b"", params)

    def result(self, values: Mapping[str, Any]) -> None:
        """Sets the task's result. It replaces an earlier one, and is stored if the process exits
        with status 0.

        Args:
            values: numbers, text, lists, dicts and arrays. Arrays become nested lists, and numbers
                that aren't finite null. Above 128 KiB of JSON, the largest values are left out,
                and the file `raftgrid-result.json` has all.

        Raises:
            TypeError: a value has another type.
        """
        text = result_json(values)
        if self._trainer.island.rank == 0:
            self._backend.set_result(text)

    def log(self, message: str, **fields: Any) -> None:
        """Prints a line into the task's log: the message, and NAME=VALUE for each field."""
        print(
            " ".join([str(message), *(f"{name}={value}" for name, value in fields.items())]),
            flush=True,
        )

    def close(self) -> None:
        """Closes the connection. The end of the process closes it, too."""
        self._backend.close()

    def _require_cluster(self, what: str) -> None:
        if self.is_local:
            raise RaftgridError(f"{what} needs a cluster, and this process runs without one")


def init(
    *, rounds: int | None = None, num_shards: int | None = None, seed: int | None = None
) -> Job:
    """Connects to the worker. Without a cluster, starts a job in this process.

    The arguments count only without a cluster. The variables RAFTGRID_ROUNDS, RAFTGRID_NUM_SHARDS
    and RAFTGRID_SEED override them. The defaults are 20 rounds, 1 shard and seed 0.

    Raises:
        AccessDenied: the worker doesn't know this process.
        RaftgridError: an argument or a variable is invalid, or this process is a fork.
    """
    return Job(connect(rounds, num_shards, seed))


def connect(
    rounds: int | None = None, num_shards: int | None = None, seed: int | None = None
) -> Backend:
    """Returns the backend of this process. See `init`."""
    if address := os.environ.get("RAFTGRID_TASK_API", ""):
        backend = WorkerdBackend(address, os.environ.get("RAFTGRID_TOKEN", ""))
        if backend.info.num_shards:
            _print_limits_of_trainer()
        return backend
    if folder := os.environ.get("RAFTGRID_REPLAY", ""):
        return ReplayBackend(Path(folder))
    if folder := os.environ.get("RAFTGRID_JOB_FOLDER", ""):
        return FolderBackend(Path(folder), _setting("RAFTGRID_JOB_SHARD", None, 0, minimum=0))
    info = JobInfo(
        job_id="local",
        task_id="local",
        attempt=1,
        num_shards=_setting("RAFTGRID_NUM_SHARDS", num_shards, 1, minimum=1),
        rounds=_setting("RAFTGRID_ROUNDS", rounds, DEFAULT_ROUNDS, minimum=0),
        seed=_setting("RAFTGRID_SEED", seed, 0, minimum=0),
        node_id="local",
        config=parse_config(os.environ.get("RAFTGRID_CONFIG", "")),
    )
    return LocalBackend(info)


def _print_limits_of_trainer() -> None:
    if os.environ.get("RAFTGRID_PLATFORM") == "portable":
        print(
            "the job is portable, so it uses one thread and slower kernels: "
            "PyTorch may take 3 times as long",
            flush=True,
        )


def _setting(name: str, argument: int | None, default: int, minimum: int) -> int:
    text = os.environ.get(name, "")
    try:
        value = int(text) if text else (default if argument is None else int(argument))
    except ValueError:
        raise RaftgridError(f"{name} is {text!r}: it must be a whole number") from None
    if value < minimum:
        raise RaftgridError(f"{name} is {value}: it must be at least {minimum}")
    return value
