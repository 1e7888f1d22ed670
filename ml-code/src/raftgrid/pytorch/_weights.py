"""The tensors of a script that the shards average."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import numpy as np
import torch

from .._aggregation.round_rule import RoundRule
from .._common.limits import SKETCHED_VALUES
from .._tensors import frozen, gradient_encoding, sketch, tensor_file, torch_module
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Params, Values
from .._trainer.backend import StepInfo
from .._trainer.trainer import Trainer
from ..errors import ScriptRefused
from ..optimizer import Average, FedAvg, Optimizer


class Averaging(NamedTuple):
    """The options of `Run` that decide the job's model."""

    outer: Optimizer | None = None
    bits: int = 32
    trained_later: Any = ()
    delay: int = 0

    def rule(self) -> RoundRule:
        """Raises ScriptRefused."""
        mean = Average() if self.bits == 32 else FedAvg()
        try:
            return RoundRule(self.outer or mean, bits=self.bits, pins_shards=True)
        except ValueError as error:
            raise ScriptRefused(str(error)) from None
        except TypeError as error:
            raise ScriptRefused(f"invalid `outer`: {error}") from None


class Contribution(NamedTuple):
    raw: RawGradient
    sketch: bytes = b""
    """Of the change since the last sync."""


class Weights:
    """Offers the module as the job's first model. All ranks must call its methods together."""

    def __init__(self, trainer: Trainer, module: Any, averaging: Averaging) -> None:
        rule = averaging.rule()
        self._trainer = trainer
        self._module = module
        self._sends_weights = isinstance(rule.optimizer, Average)
        self._frozen = set(frozen.select(module, averaging.trained_later))
        self._names: list[str] = []
        """Of the tensors in the job's model."""
        trainer.init_model(module, rule, averaging.trained_later, None)

    def load(self, model: Params) -> None:
        """Keeps the gradients, which the script may be accumulating."""
        torch_module.reshard(self._module)
        gradients = {parameter: parameter.grad for parameter in self._module.parameters()}
        torch_module.fill(self._module, model, self._frozen)
        for parameter, gradient in gradients.items():
            parameter.grad = gradient
        self._names = list(model)

    def merge(self, model: Params) -> None:
        """Gives each tensor the mean of its own values and those of the model. Counters stay."""
        torch_module.reshard(self._module)
        tensors = [
            torch_module.local(each) for name, each in self._tensors().items() if name in model
        ]
        # A GPU may have no room for a second model.
        copies = [tensor.to("cpu", copy=True) for tensor in tensors]
        self.load(model)
        for tensor, copy in zip(tensors, copies):
            own = copy.to(tensor.device)
            tensor.copy_(_midpoint(own, tensor) if tensor.is_floating_point() else own)

    def equals(self, model: Params) -> bool:
        """Only rank 0 gets the right answer."""
        torch_module.reshard(self._module)
        own = torch_module.values(self._module, model, self._frozen)
        loaded = {**model, **torch_module.as_loaded(self._module, model)}
        parameters = self._parameters()
        return all(
            name in own and np.array_equal(own[name], array)
            for name, array in loaded.items()
            if name in parameters
        )

    def tensors(self) -> list[torch.Tensor]:
        """Returns all that a new model can change."""
        torch_module.reshard(self._module)
        return list(self._tensors().values())

    def unchanged(self) -> Contribution:
        return Contribution(RawGradient.unchanged(self._names))

    def contribution(self, step: StepInfo) -> Contribution:
        """Only that of rank 0 has values. Raises ScriptRefused."""
        self._trainer.check_noise_is_secret()
        self._trainer.check_frozen(step, self._module)
        model = self._trainer.model(step.model_version, step.model_id)
        own = torch_module.values(self._module, model, self._frozen)
        if wrong := tensor_file.difference(model, own):
            raise ScriptRefused(f"the model has changed its shape: {wrong}; build it before Run")
        self._check_ranks_agree(own)
        if self._trainer.island.rank > 0:
            return self.unchanged()
        if wrong := tensor_file.not_finite(own):
            raise ScriptRefused(
                f"the training has diverged in round {step.round}: {wrong}; "
                "lower the learning rate, and resume the job from an earlier round"
            )
        loaded = {**model, **torch_module.as_loaded(self._module, model)}
        changes = {name: _sample(loaded[name]) - _sample(own[name]) for name in self._parameters()}
        raw = self._trainer.raw_gradient(step, self._values(model, loaded, own))
        return Contribution(raw, sketch.of_contribution(changes))

    def _values(self, model: Params, loaded: Params, own: Params) -> Values:
        """loaded: `model` after the rounding to the dtypes of the module."""
        parameters = self._parameters()
        values: dict[str, Any] = {}
        for name in model:
            if name in parameters and self._sends_weights:
                # The job's model keeps the digits that 16 bits can't hold, so small steps add up.
                was_rounded = loaded[name] is not model[name]
                lost = loaded[name] - model[name] if was_rounded else None
                values[name] = own[name] if lost is None else np.asarray(own[name] - lost)
            elif name in parameters and parameters[name].requires_grad:
                values[name] = tensor_file.Delta(loaded[name], own[name])
            else:
                change = gradient_encoding.change(loaded[name], own[name])
                values[name + gradient_encoding.CHANGE_SUFFIX] = change
        return values

    def _check_ranks_agree(self, own: Params) -> None:
        replicated = {
            name: own[name]
            for name, parameter in self._parameters().items()
            if parameter.requires_grad and not torch_module.is_sharded(parameter)
        }
        self._trainer.island.check_equal("values", replicated)

    def state_dict(self, with_model: bool) -> dict[str, Any]:
        """Returns what the job's model doesn't say about this rank's module.

        with_model: the script may have changed its tensors since the last sync.
        """
        torch_module.reshard(self._module)
        parameters = self._parameters()
        known = set() if with_model else set(self._names)
        return {
            "tensors": {
                name: torch_module.local(each).cpu()
                for name, each in self._tensors().items()
                if name not in known
            },
            "gradients": {name: _gradient(each) for name, each in parameters.items()},
            "requires_grad": {name: each.requires_grad for name, each in parameters.items()},
            "training": {name: each.training for name, each in self._module.named_modules()},
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Call `load` first."""
        tensors = self._tensors()
        for name, value in state["tensors"].items():
            torch_module.local(tensors[name]).copy_(value)
        for name, parameter in self._parameters().items():
            parameter.requires_grad_(state["requires_grad"][name])
            _load_gradient(parameter, state["gradients"][name])
        for name, each in self._module.named_modules():
            each.training = state["training"].get(name, each.training)

    def _parameters(self) -> dict[str, Any]:
        return torch_module.parameters(self._module, self._frozen)

    def _tensors(self) -> dict[str, Any]:
        return {**self._parameters(), **torch_module.buffers(self._module, self._frozen)}


def without_equal_tensors(tensors: Mapping[str, torch.Tensor], model: Params) -> dict[str, Any]:
    """Leaves out the float32 tensors that have the bits of the model. They must be on the host."""

    def is_equal(own: torch.Tensor, other: np.ndarray | None) -> bool:
        is_plain = type(own) in (torch.Tensor, torch.nn.Parameter) and not own.is_sparse
        if not is_plain or own.dtype != torch.float32 or other is None or other.dtype != np.float32:
            return False
        return np.array_equal(own.detach().numpy().view(np.int32), other.view(np.int32))

    return {name: each for name, each in tensors.items() if not is_equal(each, model.get(name))}


def _midpoint(one: torch.Tensor, other: torch.Tensor) -> torch.Tensor:
    """It doesn't overflow, and equal values keep their bits."""
    return torch.where(one == other, one, one / 2 + other / 2)


def _gradient(parameter: torch.Tensor) -> torch.Tensor | None:
    """Those of FSDP2 are views of one buffer, which PyTorch can't save."""
    gradient = parameter.grad
    return gradient.clone() if torch_module.is_sharded(gradient) else gradient


def _load_gradient(parameter: torch.Tensor, stored: torch.Tensor | None) -> None:
    """Keeps the tensor if it can, because a CUDA graph has its address."""
    own = parameter.grad
    if stored is None:
        parameter.grad = None
    elif own is None or own.is_sparse or stored.is_sparse:
        parameter.grad = stored.to(parameter.device)
    else:
        torch_module.local(own).copy_(torch_module.local(stored))


def _sample(array: np.ndarray) -> np.ndarray:
    stride = array.size // SKETCHED_VALUES | 1  # odd, or all samples may be in one column
    return array.flat[::stride]
