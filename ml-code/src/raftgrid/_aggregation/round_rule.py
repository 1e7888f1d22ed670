"""Makes the next model from the gradients of a round, with the same bits as a cluster."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import get_args

import numpy as np

from .._generated import ml_pb2
from .._tensors import gradient_encoding, quantization, tensor_file
from ..combine import Combine
from ..errors import RaftgridError, TensorFileError
from ..optimizer import SGD, Average, FedAvg, Optimizer
from ..schedule import Schedule
from .combinations import combine
from .optimizer_step import server_step


def scheduled(optimizer: Optimizer, schedule: Schedule | None, round: int) -> Optimizer:
    """Returns the optimizer with the learning rate of a round, which can be 0. Raises ValueError
    for FedAvg with a schedule, because its learning rate is always 1."""
    if schedule is None:
        return optimizer
    if isinstance(optimizer, (Average, FedAvg)):
        raise ValueError(f"{type(optimizer).__name__} does not take a schedule")
    scaled = copy.copy(optimizer)
    object.__setattr__(scaled, "lr", optimizer.lr * schedule.factor(round))
    return scaled


@dataclass(frozen=True)
class RoundRule:
    """How a job makes the next model. Raises ValueError for FedAvg with a schedule and for wrong
    `bits`, and TypeError for an optimizer of another library."""

    optimizer: Optimizer = field(default_factory=SGD)
    schedule: Schedule | None = None
    combine: Combine | None = None
    """None: the combination of the job, or the weighted mean without a cluster."""
    bits: int = 32
    """Of each float32 value in a gradient."""
    pins_shards: bool = False
    """Trainer i computes only shard i, and the job ends with its script."""

    def __post_init__(self) -> None:
        if isinstance(self.optimizer, type) and issubclass(self.optimizer, get_args(Optimizer)):
            raise TypeError(
                f"the optimizer is a class: write {self.optimizer.__name__}() with parentheses"
            )
        if not isinstance(self.optimizer, get_args(Optimizer)):
            kind = f"{type(self.optimizer).__module__}.{type(self.optimizer).__qualname__}"
            raise TypeError(
                f"the cluster updates the model, so it can't use {kind}; "
                "use raftgrid.SGD or raftgrid.Adam"
            )
        scheduled(self.optimizer, self.schedule, 0)
        if self.bits not in gradient_encoding.ENCODING_OF_BITS:
            raise ValueError(f"bits is {self.bits!r}: use 32, 16, 8 or 4")

    @property
    def update_bits(self) -> int:
        """The bits to which the update is quantized, or 0 if it stays in float32."""
        return int(self.bits) if self.bits < 16 else 0

    def optimizer_message(self) -> ml_pb2.Optimizer:
        """Returns the optimizer with its schedule."""
        message = self.optimizer.to_proto()
        message.update_bits = self.update_bits
        if self.schedule is not None:
            message.schedule.CopyFrom(self.schedule.to_proto())
        return message

    def combine_message(self) -> ml_pb2.Combine | None:
        """Returns the combination, or None if the script didn't choose one."""
        return None if self.combine is None else self.combine.to_proto()

    def next_model(
        self,
        model: bytes,
        state: bytes | None,
        contributions: Sequence[tuple[float, bytes]],
        round: int,
    ) -> tuple[bytes, bytes]:
        """See `next_model` below."""
        rule = self.combine or Combine()
        return next_model(
            model,
            state,
            contributions,
            self.optimizer,
            self.schedule,
            rule,
            round,
            self.update_bits,
        )


def next_model(
    model: bytes,
    state: bytes | None,
    contributions: Sequence[tuple[float, bytes]],
    optimizer: Optimizer,
    schedule: Schedule | None = None,
    rule: Combine = Combine(),
    round: int = 0,
    update_bits: int = 0,
) -> tuple[bytes, bytes]:
    """Returns the files of the next model and optimizer state.

    model, state: files of this round. The state is None in round 0.
    contributions: weight and file of each gradient, in the order of the shards.
    update_bits: 4 or 8 quantizes the combined gradient before the optimizer takes it.

    Raises RaftgridError if a result is not finite, or the update is too large to quantize.
    """
    params = tensor_file.from_bytes(model)
    decoded = [(weight, gradient_encoding.decode(params, data)) for weight, data in contributions]
    changes = [gradient_encoding.changes(params, data) for _, data in contributions]
    update = combine(rule, decoded, changes)
    before = {} if state is None else tensor_file.from_bytes(state)
    without_gradient = set.intersection(*changes)
    for name, array in update.items():
        if update_bits and name + gradient_encoding.SCALE_SUFFIX in params:
            raise RaftgridError(
                f"tensor `{name}/scale` has the name of the scales of `{name}`; rename it"
            )
        if update_bits and array.dtype == np.float32 and name not in without_gradient:
            try:
                update[name] = quantization.dequantize(
                    quantization.quantize(name, array, update_bits)
                )
            except TensorFileError as error:
                raise _diverged("model", str(error)) from error
    step = scheduled(optimizer, schedule, round)
    params_next, state_next = server_step(step, params, update, before, without_gradient)
    for what, arrays in (("model", params_next), ("state", state_next)):
        wrong = tensor_file.not_finite(arrays)
        if wrong is not None:
            raise _diverged(what, wrong)
    return tensor_file.to_bytes(params_next, tensor_file.description(model)), tensor_file.to_bytes(
        state_next
    )


def _diverged(what: str, why: str) -> RaftgridError:
    return RaftgridError(
        f"failed to aggregate: the next {what}: {why}; a smaller learning rate may help"
    )
