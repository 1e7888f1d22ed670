"""A step of a train job: one shard of one round."""

from __future__ import annotations

import secrets
from collections.abc import Container, Mapping
from typing import Any, TypeVar, overload

import numpy as np

from ._tensors import gradient_encoding, nested_values, pytree, tensor_file, torch_module
from ._tensors.tensor_file import Params
from ._trainer.assignment import Assignment
from ._trainer.backend import PushResult
from ._trainer.replay_viewer import VIEWER
from .errors import TensorFileError
from .seeds import shard_seed

P = TypeVar("P")
_OF_RANKS = 2
"""Separates the seeds of ranks from other seeds of a step."""


class Step:
    """One shard of one round.

    A gradient must depend only on the model, `round`, `shard`, `num_shards`, `seed`, `rows` and
    `state`. Then the job is reproducible.

    In a job with several `processes`, all ranks of a trainer get the same steps, and must make the
    same calls. Each has its own seed, rows and state. Their weights are added.
    """

    def __init__(self, assignment: Assignment) -> None:
        self._assignment = assignment
        self._trainer = assignment.trainer
        self._info = assignment.info
        self._island = self._trainer.island
        seed = (
            shard_seed(self._info.seed, self._island.rank, _OF_RANKS)
            if self._island.rank
            else self._info.seed
        )
        self._seed = secrets.randbits(63) if self._trainer.is_private else seed
        self._state: Any = None
        self._has_state = False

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
        """Seed from 0 to 2**63 - 1. It depends on the job's seed, `round`, `shard` and the rank
        only. In a private job, it is a secret of this process."""
        return self._seed

    @property
    def model_version(self) -> int:
        """Version of the model that `load` returns. It equals `round`."""
        return self._info.model_version

    @property
    def epoch(self) -> int:
        """The epoch of the first row that `rows` returns in this step, from 0."""
        return self._assignment.rows.epoch()

    @property
    def is_replay(self) -> bool:
        """True if the job has this step's gradient already. Another trainer has computed the step,
        and ended before it stored the shard's state. Compute and push it like any other step."""
        return self._assignment.is_replay

    @property
    def is_continued(self) -> bool:
        """True if the last step of this process has pushed this step's `state`. If your objects
        still have that state, you needn't load it."""
        return self._assignment.is_continued

    @property
    def state(self) -> Any:
        """The `state` that was pushed with this shard's gradient of the last round, or None.

        It belongs to the shard, and goes to the worker that computes the next step. Use it for the
        position of a data loader or the state of an inner optimizer. If the job doesn't wait for
        all shards, it is the state of the shard's last accepted gradient, as long as the cluster
        keeps that one.
        """
        if not self._has_state:
            file = self._island.own_state(self._assignment.before.checked_state())
            self._state = nested_values.unpack(bytes(file))[0] if file else None
            self._has_state = True
        return self._state

    def rows(self, total: int, count: int | None = None, *, shuffle: bool = True) -> np.ndarray:
        """Returns this shard's next rows. The shards together get each row once in each epoch, and
        `gridctl job audit` checks it.

        Calls in one step continue each other. The rows are used when the step's gradient is
        accepted. Otherwise, and after `skip`, the shard's next step gets them again.

        In a private job, each call with `shuffle` draws a secret sample of all rows instead. An
        epoch then has some rows several times, and lacks others.

        Args:
            total: rows of the data. It can't change during the job.
            count: how many rows to return. They continue into the next epoch. None: the rest of the
                shard's part of the epoch.
            shuffle: False keeps the order of the rows. It must be the same in all calls of the job.

        Returns:
            int64[count], from 0 to `total` - 1. With more shards than rows, the last shards get
            int64[0].

        Raises:
            ValueError: `total` is below 1 or has changed, or `count` is negative.
        """
        rows = self._assignment.rows.take(total, count, shuffle)
        VIEWER.on_rows(rows)
        return rows

    @overload
    def load(self, params: None = None) -> Params: ...
    @overload
    def load(self, params: P) -> P: ...
    def load(self, params: Any = None) -> Any:
        """Copies the model of this step into `params`, and returns it. Call it in each step,
        because the cluster makes a new model in each round.

        Args:
            params: has the names, shapes and dtypes of the first model.

                * A dict of arrays: they are overwritten. An empty dict is filled.
                * A `torch.nn.Module`: its parameters and buffers are overwritten, and the gradients
                  cleared. Frozen tensors are only compared.
                * Any other tree: its arrays and tensors are overwritten, and a new tree is
                  returned. Arrays of JAX can't change, so write `params = step.load(params)`.
                * None: a new dict is returned.

        Raises:
            TensorFileError: names, shapes or dtypes differ. Then `params` is unchanged.
            RaftgridError: the module has other frozen tensors than the job.
            TransferError: the download was corrupt several times.
            LeaseLost: the task has ended, or belongs to another attempt.
        """
        return self._trainer.load(self._info.model_version, self._info.model_id, params)

    def push(
        self,
        grads: Any,
        weight: float = 1.0,
        metrics: Mapping[str, float] | None = None,
        *,
        state: Any = None,
    ) -> PushResult:
        """Sends the gradient of this step. Returns when it is durable, or when it is certain that
        it doesn't count. If the workers are the job's aggregators, it returns OFFERED, and the
        gradient becomes durable with its round. It is safe to push the same gradient again.

        A gradient that isn't finite is skipped: its rows count as used, and the shard keeps its
        earlier state. 20 rounds in a row with one pause the job.

        Args:
            grads: an array for each parameter, with the same shape and dtype, as a dict or a tree.
                For a `torch.nn.Module`, the `.grad` of its parameters, and its buffers. The next
                model has the weighted mean of the buffers. Parameters without `.grad` stay the
                same, unless another shard has one.
            weight: weight of this gradient in the mean, usually the number of rows. With 0, it is
                the same as `skip`, and `grads` is not used.
            metrics: numbers, whose weighted mean is shown for each round. Numbers that aren't
                finite are ignored. Above 256 numbers or 16 KiB of JSON, the last ones are left out.
            state: nested dicts, lists and tuples of arrays, numbers and strings. The next step of
                this shard gets it as `step.state`. The push copies it, but doesn't wait for the
                upload of more than 1 MiB: see `is_replay`.

        Raises:
            TensorFileError: an array or the state can't be sent.
            TypeError: a metric isn't a number.
            ValueError: the weight is negative or not finite.
            LeaseLost: the task has ended, or belongs to another attempt.
            RaftgridError: the step is rejected a second time, a private job gets a state, a frozen
                tensor was changed or unfrozen, or the script uses Opacus on a cluster and the job
                isn't private.
        """
        if not self._assignment.has_data(weight):
            return self._assignment.push({}, 0.0, metrics, state)
        self._trainer.check_gradient_is_expected(self._info)
        frozen = self._trainer.check_frozen(self._info, grads)
        if pytree.is_module(grads):
            contribution = torch_module.gradients(grads, self._assignment.model(), frozen)
        elif pytree.is_single(grads):
            raise TensorFileError(
                "step.push got one value: pass a dict of gradients or the module, not the loss"
            )
        else:
            contribution = pytree.values(grads)
            untrained = self._trainer.untrained.intersection(self._assignment.model())
            if untrained:
                contribution.update(gradient_encoding.unchanged(untrained.difference(contribution)))
        if self._island.size > 1:
            changes = {
                name for name in contribution if name.endswith(gradient_encoding.CHANGE_SUFFIX)
            }
            self._island.check_equal("gradients", _without(contribution, changes | _sharded(grads)))
        return self._assignment.push(contribution, weight, metrics, state)

    def push_delta(
        self,
        before: Any,
        after: Any,
        weight: float = 1.0,
        metrics: Mapping[str, float] | None = None,
        *,
        state: Any = None,
    ) -> PushResult:
        """Sends the change of the parameters by local steps, for FedAvg, FedAvgM, FedAdam, DiLoCo
        and SGD. The other arguments and exceptions are those of `push`.

        It sends `before - after`, because an optimizer subtracts what it gets. The next model has
        the weighted mean of a module's buffers, whatever the optimizer.

        Args:
            before: parameters before the local steps, in any form that `load` takes. None: the
                model of this step, rounded to the dtypes of a module as by `load`.
            after: parameters after the local steps, in any such form.

        Raises:
            TensorFileError: names, shapes or dtypes of `before` and `after` differ.
        """
        if not self._assignment.has_data(weight):
            return self._assignment.push({}, 0.0, metrics, state)
        model = self._assignment.model()
        frozen = self._trainer.check_frozen(self._info, after)
        given = {} if before is None else _values_of(before, model, frozen)
        start = {**model, **{name: array for name, array in given.items() if name not in frozen}}
        if before is None and pytree.is_module(after):
            start.update(torch_module.as_loaded(after, model))
        end = _values_of(after, model, frozen)
        if pytree.is_module(after):
            untrained = torch_module.untrained(after)
        else:
            untrained = self._trainer.untrained.difference(end)
            end.update({name: start[name] for name in untrained if name in start})
        wrong = tensor_file.difference(start, end)
        if wrong is not None:
            raise TensorFileError(
                f"the parameters after the local steps differ from those before: {wrong}"
            )
        if self._island.size > 1:
            self._island.check_equal("values", _without(end, untrained | _sharded(after)))
        if self._island.rank > 0:
            return self._assignment.push({}, weight, metrics, state)
        delta: dict[str, Any] = {}
        for name, array in start.items():
            if name in untrained:
                delta[name + gradient_encoding.CHANGE_SUFFIX] = gradient_encoding.change(
                    array, end[name]
                )
            else:
                delta[name] = tensor_file.Delta(array, end[name])
        return self._assignment.push(delta, weight, metrics, state)

    def skip(self, metrics: Mapping[str, float] | None = None) -> PushResult:
        """Ends this step without a gradient, because the shard has no data in this round.

        The round doesn't wait for the shard, and its mean is that of the others. The state of the
        shard stays, and its rows aren't used. A round in which all shards skip fails the job.
        `metrics` and the exceptions are those of `push`.
        """
        return self._assignment.skip(metrics)

    def __repr__(self) -> str:
        return str(self._info)


def _sharded(params: Any) -> set[str]:
    """Returns the names of the parameters of which each rank has only a part."""
    named = torch_module.all_parameters(params) if pytree.is_module(params) else {}
    return {name for name, parameter in named.items() if torch_module.is_sharded(parameter)}


def _without(arrays: Params, names: Container[str]) -> Params:
    return {name: array for name, array in arrays.items() if name not in names}


def _values_of(params: Any, model: Params, frozen: Container[str]) -> Params:
    """Returns parameters in any form as a new dict, with the buffers that the model has."""
    return (
        torch_module.values(params, model, frozen)
        if pytree.is_module(params)
        else dict(pytree.values(params))
    )
