"""A step of a train job: one shard of one round."""

from __future__ import annotations

import logging
import math
from typing import TYPE_CHECKING, Any, Iterable, Mapping, Optional, TypeVar, overload

import numpy as np

from . import _contribution, _frame, _torch, _trees, _values
from ._backend import Outcome, PushResult, StepInfo
from ._frame import Params
from ._reports import metrics_json

if TYPE_CHECKING:
    from .job import Job

P = TypeVar("P")
_log = logging.getLogger("raftgrid")
ENCODINGS = {"f16": "F16", "bf16": "BF16", "i8": "I8"}
"""Values of `encoding`, and the dtypes of the files that they produce."""


class Step:
    """One shard of one round.

    A gradient must depend only on the model, `round`, `shard`, `num_shards`, `seed` and `state`.
    Then the job is reproducible.
    """

    def __init__(self, job: "Job", info: StepInfo) -> None:
        self._job = job
        self._info = info
        self._state: Any = None
        self._has_state = False
        self._is_answered = False

    @property
    def round(self) -> int:
        """The round, from 0. In mode `async`, the version of the model that this step starts
        from."""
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
        """Seed from 0 to 2**63 - 1. It depends on the job's seed, `round` and `shard` only."""
        return self._info.seed

    @property
    def model_version(self) -> int:
        """Version of the model that `load` returns. In mode `bounded`, it may be older than the
        round's."""
        return self._info.model_version

    @property
    def state(self) -> Any:
        """The `state` that was pushed with this shard's gradient of the last round, or None.

        It belongs to the shard, and goes to the worker that computes the next step. Use it for the
        position of a data loader or the state of an inner optimizer. If the job doesn't wait for
        all shards, it is the state of the shard's last accepted gradient, as long as the cluster
        keeps that one.
        """
        if not self._has_state:
            data = self._job._backend.shard_state(self._info)
            self._state, self._has_state = None if data is None else _values.unpack(data)[0], True
        return self._state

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
        state: Any = None,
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
        state: nested dicts, lists and tuples of arrays, numbers and strings. The next step of this
            shard gets it as `step.state`.

        It is safe to push the same gradient again. Raises FrameError if an array can't be sent,
        ValueError for a wrong weight or encoding, LeaseLost, and RaftgridError if the cluster
        rejects the same step a second time.
        """
        if float(weight) == 0.0:
            return self._push({}, 0.0, metrics, None, state)
        self._job._check_gradient_is_expected(self)
        if _trees.is_module(grads):
            contribution = _torch.gradients(grads, self._model())
        elif _trees.is_single(grads):
            raise _frame.FrameError("step.push got one value: pass a dict of gradients or the module, not the loss")
        else:
            contribution = _trees.values(grads)
            untrained = self._job._untrained.intersection(self._model())
            contribution.update(_unchanged(untrained.difference(contribution)))
        return self._push(contribution, weight, metrics, encoding, state)

    def push_delta(
        self,
        before: Any,
        after: Any,
        weight: float = 1.0,
        metrics: Optional[Mapping[str, float]] = None,
        *,
        encoding: Optional[str] = None,
        state: Any = None,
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
        if float(weight) == 0.0:
            return self._push({}, 0.0, metrics, None, state)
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
            raise _frame.FrameError(f"the parameters after the local steps differ from those before: {wrong}")
        delta: Params = {}
        with np.errstate(all="ignore"):  # a delta that isn't finite is rejected later, with the tensor's name
            for name, array in start.items():
                if name in untrained:
                    delta[name + _contribution.CHANGE_SUFFIX] = _contribution.change(array, end[name])
                else:
                    delta[name] = np.asarray(array - end[name])
        return self._push(delta, weight, metrics, encoding, state)

    def skip(self, metrics: Optional[Mapping[str, float]] = None) -> PushResult:
        """Ends this step without a gradient, because the shard has no data in this round.

        The round doesn't wait for the shard, and its mean is that of the others. The state of the
        shard stays. A round in which all shards skip fails the job.
        """
        return self._push({}, 0.0, metrics, None, None)

    def _push(
        self,
        contribution: Params,
        weight: float,
        metrics: Optional[Mapping[str, float]],
        encoding: Optional[str],
        state: Any,
    ) -> PushResult:
        weight = float(weight)
        if not math.isfinite(weight) or weight < 0.0:
            raise ValueError(f"the weight is {weight}: it must be finite and at least 0")
        if encoding is not None and encoding not in ENCODINGS:
            raise ValueError(f"encoding is {encoding!r}: use {', '.join(ENCODINGS)} or None")
        reported = metrics_json({} if metrics is None else metrics)
        if weight == 0.0:
            # It doesn't count, but the file must fit the model.
            contribution = _unchanged(self._model())
            state = self.state if state is None else state
        else:
            self._job._check_model(self)
        if encoding is None:
            frame = _frame.to_file(contribution)
        else:
            frame = _frame.File([_contribution.encode(_frame.canonical(contribution), ENCODINGS[encoding])])
        shard_state = None if state is None else _values.pack(state, {})
        result = self._job._backend.push(self._info, frame, weight, reported, shard_state)
        self._is_answered = True
        if not result.ok:
            _log.warning("%r: the gradient doesn't count (%s): %s", self, result.outcome.value, result.reason)
        if result.outcome is Outcome.REJECTED:
            self._job._count_rejection(self, result.reason)
        return result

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
