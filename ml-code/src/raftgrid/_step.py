"""A step of a train job: one shard of one round."""

from __future__ import annotations

import logging
import math
import secrets
from concurrent.futures import Future
from typing import TYPE_CHECKING, AbstractSet, Any, Iterable, Mapping, NamedTuple, Optional, Tuple, TypeVar, overload

import numpy as np

from . import _contribution, _frame, _shard_state, _torch, _trees, _values
from ._backend import Outcome, PushResult, StepInfo
from ._frame import Params
from ._reports import metrics_json
from ._rows import RowReader
from ._shard_state import Held, ShardState
from .errors import FrameError, RaftgridError

if TYPE_CHECKING:
    from .job import Job

P = TypeVar("P")
_log = logging.getLogger("raftgrid")
ENCODINGS = {"f16": "F16", "bf16": "BF16", "i8": "I8"}
"""Values of `encoding`, and the dtypes of the files that they produce."""


class _Options(NamedTuple):
    """The keyword arguments of a push."""

    encoding: Optional[str] = None
    error_feedback: bool = False
    state: Any = None
    defer_state: bool = False

    def check(self) -> None:
        """Raises ValueError."""
        if self.encoding is not None and self.encoding not in ENCODINGS:
            raise ValueError(f"encoding is {self.encoding!r}: use {', '.join(ENCODINGS)} or None")
        if self.error_feedback and self.encoding is None:
            raise ValueError('error_feedback needs an encoding, such as "i8"')


class Step:
    """One shard of one round.

    A gradient must depend only on the model, `round`, `shard`, `num_shards`, `seed`, `rows` and
    `state`. Then the job is reproducible.
    """

    def __init__(self, job: "Job", info: StepInfo, before: ShardState, is_replay: bool = False) -> None:
        self._job = job
        self._info = info
        self._before = before
        self._is_replay = is_replay
        self._upload: "Optional[Future[str]]" = None
        self._seed = secrets.randbits(63) if job.is_private else info.seed
        self._rows = RowReader(None if job.is_private else job.seed, info.shard, info.num_shards, info.rows)
        self._state: Any = None
        self._has_state = False
        self._is_answered = False

    @property
    def round(self) -> int:
        """The round, from 0."""
        return self._info.round

    @property
    def shard(self) -> int:
        """The shard, from 0 to `num_shards` - 1. The script decides which data belong to it."""
        return self._info.shard

    @property
    def num_shards(self) -> int:
        """Number of shards of the job. It doesn't depend on the number of workers."""
        return self._info.num_shards

    @property
    def seed(self) -> int:
        """Seed from 0 to 2**63 - 1. It depends on the job's seed, `round` and `shard` only. In a
        private job, it is a secret of this process."""
        return self._seed

    @property
    def model_version(self) -> int:
        """Version of the model that `load` returns. It equals `round`."""
        return self._info.model_version

    @property
    def epoch(self) -> int:
        """The epoch of the first row that `rows` returns in this step, from 0."""
        return self._rows.epoch()

    @property
    def is_replay(self) -> bool:
        """True if the job has this step's gradient already. The step is repeated to get the state
        that it pushed with `defer_state`. Compute and push it like any other step."""
        return self._is_replay

    @property
    def state(self) -> Any:
        """The `state` that was pushed with this shard's gradient of the last round, or None.

        It belongs to the shard, and goes to the worker that computes the next step. Use it for the
        position of a data loader or the state of an inner optimizer. If the job doesn't wait for
        all shards, it is the state of the shard's last accepted gradient, as long as the cluster
        keeps that one.
        """
        if not self._has_state:
            self._state = _values.unpack(self._before.script)[0] if self._before.script else None
            self._has_state = True
        return self._state

    def rows(self, total: int, count: Optional[int] = None, *, shuffle: bool = True) -> np.ndarray:
        """Returns the numbers (int64) of this shard's next rows. The shards together get each row
        once in each epoch, and `gridctl job audit` checks it.

        total: rows of the data. It can't change during the job.
        count: how many rows to return. They continue into the next epoch. None: the rest of the
            shard's part of the epoch.
        shuffle: False keeps the order of the rows. It must be the same in all calls of the job.

        Calls in one step continue each other. The rows are used when the step's gradient is
        accepted. Otherwise, and after `skip`, the shard's next step gets them again. If there are
        more shards than rows, the last shards get none. Raises ValueError for a wrong total or
        count.

        In a private job, each call with `shuffle` draws a secret sample of all rows instead. An
        epoch then has some rows several times, and lacks others.
        """
        return self._rows.take(total, count, shuffle)

    @overload
    def load(self, params: None = None) -> Params: ...
    @overload
    def load(self, params: P) -> P: ...
    def load(self, params: Any = None) -> Any:
        """Copies the model of this step into `params`, and returns it. Call it in each step, because
        the cluster makes a new model in each round.

        params:
            * a dict of arrays: they are overwritten. An empty dict is filled.
            * a `torch.nn.Module`: its parameters and buffers are overwritten, and the gradients
              cleared.
            * a tree of arrays, as in JAX: it stays the same, and a new tree is returned.
            * None: a new dict is returned.

        Raises FrameError if names, shapes or dtypes differ from the model's, and LeaseLost.
        """
        return self._job._load(self._info.model_version, self._info.model_digest, params)

    def push(
        self,
        grads: Any,
        weight: float = 1.0,
        metrics: Optional[Mapping[str, float]] = None,
        *,
        encoding: Optional[str] = None,
        error_feedback: bool = False,
        state: Any = None,
        defer_state: bool = False,
    ) -> PushResult:
        """Sends the gradient of this step. Returns when it is durable, or when it is certain that
        it doesn't count.

        grads: an array for each parameter, with the same shape and dtype, as a dict or a tree. For
            a `torch.nn.Module`, the `.grad` of its parameters, and its buffers. The next model has
            the weighted mean of the buffers. Parameters without `.grad` stay the same, unless
            another shard has one.
        weight: weight of this gradient in the mean, usually the number of rows. With 0, it is the
            same as `skip`, and `grads` is not used.
        metrics: numbers, whose weighted mean is shown for each round. Numbers that aren't finite
            are ignored. If there are more than 256, or more than 16 KiB of JSON, the last ones are
            left out.
        encoding: "f16", "bf16" or "i8" sends float32 arrays in fewer bytes, with rounding errors.
        error_feedback: the shard keeps the rounding errors, and adds them to its next gradient.
        state: nested dicts, lists and tuples of arrays, numbers and strings. The next step of this
            shard gets it as `step.state`. A private job refuses it.
        defer_state: the push doesn't wait for the upload of `state`, which runs during the shard's
            next step. If another process gets that step, it first repeats this one: see
            `is_replay`.

        It is safe to push the same gradient again. Raises FrameError if an array can't be sent,
        ValueError for a wrong weight or encoding, LeaseLost, and RaftgridError if the cluster
        rejects the same step a second time.
        """
        options = _Options(encoding, error_feedback, state, defer_state)
        if float(weight) == 0.0:
            return self._push({}, 0.0, metrics, options)
        self._job._check_gradient_is_expected(self)
        if _trees.is_module(grads):
            contribution = _torch.gradients(grads, self._model())
        elif _trees.is_single(grads):
            raise FrameError("step.push got one value: pass a dict of gradients or the module, not the loss")
        else:
            contribution = _trees.values(grads)
            untrained = self._job._untrained.intersection(self._model())
            if untrained:
                contribution.update(_unchanged(untrained.difference(contribution)))
        return self._push(contribution, weight, metrics, options)

    def push_delta(
        self,
        before: Any,
        after: Any,
        weight: float = 1.0,
        metrics: Optional[Mapping[str, float]] = None,
        *,
        encoding: Optional[str] = None,
        error_feedback: bool = False,
        state: Any = None,
        defer_state: bool = False,
    ) -> PushResult:
        """Sends the change of the parameters by local steps, for FedAvg, FedAvgM, FedAdam, DiLoCo
        and SGD.

        It sends `before - after`, because an optimizer subtracts what it gets.

        before: parameters before the local steps; None for the model of this step.
        after: parameters after the local steps.

        Both can have any form that `load` takes. The other arguments are those of `push`. The next
        model has the weighted mean of a module's buffers, whatever the optimizer. Raises FrameError
        if names, shapes or dtypes of `before` and `after` differ, and the same exceptions as `push`.
        """
        options = _Options(encoding, error_feedback, state, defer_state)
        if float(weight) == 0.0:
            return self._push({}, 0.0, metrics, options)
        model = self._model()
        start = model if before is None else {**model, **_values_of(before, model)}
        end = _values_of(after, model)
        if _trees.is_module(after):
            untrained = _torch.untrained(after)
        else:
            untrained = self._job._untrained.difference(end)
            end.update({name: start[name] for name in untrained if name in start})
        wrong = _frame.difference(start, end)
        if wrong is not None:
            raise FrameError(f"the parameters after the local steps differ from those before: {wrong}")
        delta: Params = {}
        with np.errstate(all="ignore"):  # a delta that isn't finite is rejected later, with the tensor's name
            for name, array in start.items():
                if name in untrained:
                    delta[name + _contribution.CHANGE_SUFFIX] = _contribution.change(array, end[name])
                else:
                    delta[name] = np.asarray(array - end[name])
        return self._push(delta, weight, metrics, options)

    def skip(self, metrics: Optional[Mapping[str, float]] = None) -> PushResult:
        """Ends this step without a gradient, because the shard has no data in this round.

        The round doesn't wait for the shard, and its mean is that of the others. The state of the
        shard stays, and its rows aren't used. A round in which all shards skip fails the job.
        """
        return self._push({}, 0.0, metrics, _Options(defer_state=self._is_replay or self._upload is not None))

    def _push_module(
        self, module: Any, updated: AbstractSet[Any], weight: float, metrics: Mapping[str, float], state: Any
    ) -> PushResult:
        """Like `push` for a module. An optimizer has already changed the parameters in `updated`."""
        return self._push(_torch.gradients(module, self._model(), updated), weight, metrics, _Options(state=state))

    def _push(
        self,
        contribution: Params,
        weight: float,
        metrics: Optional[Mapping[str, float]],
        options: _Options,
    ) -> PushResult:
        weight = float(weight)
        if not math.isfinite(weight) or weight < 0.0:
            raise ValueError(f"the weight is {weight}: it must be finite and at least 0")
        options.check()
        self._job._check_noise_is_secret()
        if self._job.is_private and (options.state is not None or options.defer_state):
            raise RaftgridError(
                "the state of a shard goes through the cluster, and this job is private: push without state and "
                "defer_state; a PyTorch loop needs DataParallel with SGD, Adam or AdamW, and no GradScaler"
            )
        reported = "{}" if metrics is None else metrics_json(metrics)
        script = b"" if options.state is None else _values.pack(options.state, {})
        if weight == 0.0:
            # It doesn't count, but the file must fit the model.
            frame = _frame.to_file(_unchanged(self._model()))
            after = ShardState(script or self._before.script, self._before.residual)
        else:
            self._job._check_model(self)
            frame, residual = self._encode(contribution, options)
            after = ShardState(script, residual)
        if self._is_replay:
            result = self._finish_replay(frame, after)
        else:
            result = self._send(frame, weight, reported, after, options.defer_state and not self._job.is_local)
        self._is_answered = True
        if not result.ok:
            _log.warning("%r: the gradient doesn't count (%s): %s", self, result.outcome.value, result.reason)
        if result.outcome is Outcome.REJECTED:
            self._job._count_rejection(self, result.reason)
        return result

    def _encode(self, contribution: Params, options: _Options) -> Tuple[_frame.File, Optional[Params]]:
        """Returns the file of a gradient, and the residual of error feedback."""
        if options.encoding is None:
            return _frame.to_file(contribution), None
        arrays, dtype = _frame.canonical(contribution), ENCODINGS[options.encoding]
        if options.error_feedback:
            return _contribution.encode_with_feedback(arrays, dtype, self._before.residual or {})
        return _contribution.encode_to_file(arrays, dtype), None

    def _send(self, frame: _frame.File, weight: float, metrics: str, after: ShardState, defers: bool) -> PushResult:
        backend = self._job._backend
        if defers:
            artifact = self._upload_state_before().result()
        elif after.script or after.residual:
            artifact = backend.put_state(_shard_state.to_file(after))
        else:
            artifact = ""
        rows = self._rows.span if weight > 0.0 and self._rows.span.length else None
        result = backend.push(self._info, frame, weight, metrics, artifact, rows)
        if result.ok:
            self._job._states.keep(self.shard, Held(after, artifact, defers))
        return result

    def _upload_state_before(self) -> "Future[str]":
        """Starts the upload that a push with `defer_state` names, unless it was started before."""
        if self._upload is None:
            self._upload = _shard_state.start_upload(self._job._backend, _shard_state.to_file(self._before, self._info))
        return self._upload

    def _finish_replay(self, frame: _frame.File, after: ShardState) -> PushResult:
        self._job._states.keep(self.shard, Held(after, self._info.state_artifact, is_deferred=True))
        if self._info.previous_digest and self._info.previous_digest != frame.sha256():
            return PushResult(Outcome.MISMATCH, "the replay differs from the accepted gradient, so its state may, too")
        return PushResult(Outcome.DUPLICATE, "the step was replayed")

    def _model(self) -> Params:
        """Returns the model of this step as read-only arrays."""
        return self._job._arrays(self._info.model_version, self._info.model_digest)

    def __repr__(self) -> str:
        return f"Step(round={self.round}, shard={self.shard}/{self.num_shards})"


def _values_of(params: Any, model: Params) -> Params:
    """Returns parameters in any form as a new dict, with the buffers that the model has."""
    return _torch.values(params, model) if _trees.is_module(params) else dict(_trees.values(params))


def _unchanged(names: Iterable[str]) -> Params:
    """Returns contributions that change nothing."""
    return {name + _contribution.CHANGE_SUFFIX: _contribution.change() for name in names}
