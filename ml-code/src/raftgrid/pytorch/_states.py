"""Converts the `state_dict` of optimizers and other objects to what a step can push, and back."""

from __future__ import annotations

from typing import Any

import torch

from .._tensors import gpu_copies
from .._tensors.torch_module import is_sharded
from . import _checks

_SHARDED = "raftgrid.sharded"
"""Key of a dict that stands for this rank's part of a DTensor."""


def storable(holder: Any, stays: bool = False) -> Any:
    """Widens bfloat16 on the host, because NumPy lacks it, and `load_state_dict` casts back.
    Tensors become contiguous, as they are after a restore, because other strides can give other
    bits.

    stays: the result is only for `load` in this process.
    """
    with gpu_copies.Batch() as batch:
        return _storable(
            holder.state_dict(), batch, widens=not (stays and _casts_to_parameters(holder))
        )


def _storable(state: Any, batch: gpu_copies.Batch, widens: bool) -> Any:
    if isinstance(state, dict):
        return {key: _storable(value, batch, widens) for key, value in state.items()}
    if isinstance(state, list):
        return [_storable(value, batch, widens) for value in state]
    if not torch.is_tensor(state):
        return state
    if is_sharded(state):
        dims = [getattr(placement, "dim", None) for placement in state.placements]
        return {
            _SHARDED: _storable(state.to_local(), batch, widens),
            "shape": list(state.shape),
            "dims": dims,
        }
    return (
        batch.to_host(state, torch.float32) if widens and state.dtype == torch.bfloat16 else state
    ).contiguous()


def load(holder: Any, state: Any, model: Any) -> None:
    """Undoes `storable`."""
    if _casts_to_parameters(holder):
        numbers = (number for group in state["param_groups"] for number in group["params"])
        parameters = dict(zip(numbers, _checks.parameters(holder)))
        with gpu_copies.Batch() as batch:
            moved = {
                key: _beside(parameters.get(key), own, batch) for key, own in state["state"].items()
            }
        state = {**state, "state": moved}
    holder.load_state_dict(_loadable(state, model))


def _casts_to_parameters(holder: Any) -> bool:
    """Returns whether `load_state_dict` gives each tensor the device and the dtype of its
    parameter. An optimizer with its own method or a hook may keep more bits."""
    is_standard = type(holder).load_state_dict is torch.optim.Optimizer.load_state_dict
    return is_standard and not getattr(holder, "_optimizer_load_state_dict_pre_hooks", True)


def _beside(parameter: Any, state: Any, batch: gpu_copies.Batch) -> Any:
    """Moves the state of a parameter to its GPU. `load_state_dict` would wait for each tensor."""
    if parameter is None or not parameter.is_floating_point():
        return state
    if isinstance(state, dict):
        return {
            key: value if key == "step" else _beside(parameter, value, batch)
            for key, value in state.items()
        }
    if not torch.is_tensor(state):
        return state
    return batch.to_device(
        state, parameter.detach().to_local() if is_sharded(parameter) else parameter
    )


def _loadable(state: Any, model: Any) -> Any:
    """Makes DTensors again, on the device mesh of the model."""
    if isinstance(state, list):
        return [_loadable(value, model) for value in state]
    if not isinstance(state, dict):
        return state
    if _SHARDED not in state:
        return {key: _loadable(value, model) for key, value in state.items()}
    from torch.distributed.tensor import DTensor, Replicate, Shard

    mesh = next(filter(is_sharded, model.parameters())).device_mesh
    placements = [Replicate() if dim is None else Shard(dim) for dim in state["dims"]]
    whole = torch.empty(state["shape"], device="meta")
    return DTensor.from_local(
        state[_SHARDED], mesh, placements, shape=whole.shape, stride=whole.stride()
    )
