"""Converts the `state_dict` of optimizers and other objects to what a step can push, and back."""

from __future__ import annotations

from typing import Any

import torch

from .._tensors.torch_module import is_sharded

_SHARDED = "raftgrid.sharded"
"""Key of a dict that stands for this rank's part of a DTensor."""


def storable(state: Any) -> Any:
    """Widens bfloat16, which NumPy lacks, and `load_state_dict` casts back. Tensors become
    contiguous, as they are after a restore, because other strides can give other bits."""
    if isinstance(state, dict):
        return {key: storable(value) for key, value in state.items()}
    if isinstance(state, list):
        return [storable(value) for value in state]
    if not torch.is_tensor(state):
        return state
    if is_sharded(state):
        dims = [getattr(placement, "dim", None) for placement in state.placements]
        return {_SHARDED: storable(state.to_local()), "shape": list(state.shape), "dims": dims}
    return (state.float() if state.dtype == torch.bfloat16 else state).contiguous()


def loadable(state: Any, model: Any) -> Any:
    """Makes DTensors again, on the device mesh of the model."""
    if isinstance(state, list):
        return [loadable(value, model) for value in state]
    if not isinstance(state, dict):
        return state
    if _SHARDED not in state:
        return {key: loadable(value, model) for key, value in state.items()}
    from torch.distributed.tensor import DTensor, Replicate, Shard

    mesh = next(filter(is_sharded, model.parameters())).device_mesh
    placements = [Replicate() if dim is None else Shard(dim) for dim in state["dims"]]
    whole = torch.empty(state["shape"], device="meta")
    return DTensor.from_local(state[_SHARDED], mesh, placements, shape=whole.shape, stride=whole.stride())
