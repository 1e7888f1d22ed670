"""Converts between torch modules and named arrays. This module can be imported without torch.

A model has the tensors of the module's state_dict, with the same names: all parameters, and buffers
such as the running means of a batch norm. Parameters are float32 or float64 arrays. Buffers are
float64 arrays, which also represent counters exactly. A buffer that float64 can't represent, such
as a mask with infinities, isn't in the model, and each module keeps its own. Frozen tensors
aren't in it either: the argument `frozen` has their names.

The names have no traces of the wrappers of `torch.compile`, DistributedDataParallel and activation
checkpointing.

FSDP2 shards tensors over the ranks of an island. All ranks must then convert a module together, and
only rank 0 gets the values of these tensors.
"""

from __future__ import annotations

import warnings
from collections.abc import Container, Mapping
from typing import Any

import numpy as np

from ..errors import TensorFileError
from . import gpu_copies, tensor_file
from .gradient_encoding import CHANGE_SUFFIX, change
from .tensor_file import Params

# `fill` only reads the arrays of a model.
warnings.filterwarnings("ignore", "The given NumPy array is not writable", module=__name__)


def values(
    module: Any, model: Mapping[str, np.ndarray] | None = None, frozen: Container[str] = ()
) -> Params:
    """Returns the tensors of a model: views of those in memory, and copies of others.

    model: the buffers to return. None: all that float64 can represent.
    """
    found = parameter_values(module, frozen)
    for name, array in buffer_values(module, frozen).items():
        if _is_exact(array) if model is None else name in model:
            found[name] = array.astype(np.float64)
    return found


def parameter_values(module: Any, frozen: Container[str] = ()) -> Params:
    """Returns only the parameters."""
    return arrays(parameters(module, frozen))


def as_loaded(module: Any, model: Mapping[str, np.ndarray]) -> Params:
    """Returns the values that `fill` gives to the parameters with 16 bits. A change must start from
    these. Otherwise it contains their rounding errors, which cancel the progress of small steps."""
    return {
        name: _rounded(model[name], parameter)
        for name, parameter in parameters(module).items()
        if name in model and parameter.element_size() < 4
    }


def _rounded(array: np.ndarray, like: Any) -> np.ndarray:
    import torch

    found: np.ndarray = torch.from_numpy(np.asarray(array)).to(like.dtype).float().numpy()
    return found


def buffer_values(module: Any, frozen: Container[str] = ()) -> Params:
    """Returns copies of the buffers, in their own dtypes."""
    return {name: np.array(array) for name, array in arrays(buffers(module, frozen)).items()}


def untrained(module: Any) -> set[str]:
    """Returns the names of tensors without gradient: buffers, and parameters that don't require
    one."""
    return {
        name for name, parameter in parameters(module).items() if not parameter.requires_grad
    } | set(buffers(module))


def gradients(module: Any, model: Mapping[str, np.ndarray], frozen: Container[str]) -> Params:
    """Returns a contribution: the `.grad` of each parameter, and the changes of other tensors. A
    parameter without `.grad` hasn't changed. Raises TensorFileError if no parameter has one."""
    own = parameters(module, frozen)
    if all(parameter.grad is None for parameter in own.values()):
        raise TensorFileError(
            "no parameter of the module has a gradient: "
            "call loss.backward() before step.push(module)"
        )
    found = arrays({name: it.grad for name, it in own.items() if it.grad is not None})
    found.update({name + CHANGE_SUFFIX: change() for name, it in own.items() if it.grad is None})
    for name, array in buffer_values(module, frozen).items():
        if name in model:
            found[name + CHANGE_SUFFIX] = change(model[name], array)
    return found


def fill(module: Any, model: Mapping[str, np.ndarray], frozen: Container[str] = ()) -> None:
    """Copies the model into the module, and clears the gradients. Raises TensorFileError if names,
    shapes or dtypes differ, and then copies nothing."""
    import torch

    own = parameters(module, frozen)
    tensors = {**own, **{name: buffer for name, buffer in buffers(module).items() if name in model}}
    wrong = tensor_file.difference(
        model, {name: _like(tensor, name in own) for name, tensor in tensors.items()}
    )
    if wrong is not None:
        raise TensorFileError(f"the parameters of the module don't fit the model: {wrong}")
    with torch.no_grad(), gpu_copies.Batch() as batch:
        for name, tensor in tensors.items():
            array = np.asarray(model[name])
            if is_sharded(tensor):
                tensor.copy_(
                    _own_part(batch.to_device(torch.from_numpy(array), tensor.to_local()), tensor)
                )
                continue
            if not tensor.is_floating_point():
                array = np.asarray(np.rint(array))  # the mean of counters may be a fraction
            batch.copy(tensor, torch.from_numpy(array))
    # Otherwise, backward() would add to the gradient of the last step.
    for tensor in (*tensors.values(), *module.parameters()):
        tensor.grad = None


def is_sharded(tensor: Any) -> bool:
    """Returns whether it is a DTensor."""
    return hasattr(tensor, "device_mesh")


def local(tensor: Any) -> Any:
    """Returns a view of the values that this rank has."""
    return tensor.detach().to_local() if is_sharded(tensor) else tensor.detach()


def inner_tensors(tensor: Any) -> dict[str, Any]:
    """Returns the parts of a tensor subclass that has no memory of its own, such as the integers
    and the scales of a quantized weight. Other tensors have none, and neither has a DTensor."""
    if is_sharded(tensor) or not hasattr(tensor, "__tensor_flatten__"):
        return {}
    names, _ = tensor.__tensor_flatten__()
    return {name: getattr(tensor, name) for name in names}


def reshard(module: Any) -> None:
    """After a forward pass without a backward pass, FSDP2 keeps whole copies in the place of some
    parameters. A new model would be loaded into these, and get lost."""
    for each in module.modules():
        if hasattr(each, "reshard") and hasattr(each, "unshard"):
            each.reshard()


def _own_part(whole: Any, like: Any) -> Any:
    from torch.distributed.tensor import distribute_tensor

    return distribute_tensor(whole, like.device_mesh, like.placements, src_data_rank=None)


def all_parameters(module: Any) -> dict[str, Any]:
    """Returns a parameter that several layers share only under its first name."""
    return _without_wrappers(module, dict(module.named_parameters()))


def parameters(module: Any, frozen: Container[str] = ()) -> dict[str, Any]:
    """Leaves out integers, such as those of a quantized base model."""
    return {
        name: each
        for name, each in all_parameters(module).items()
        if name not in frozen and (each.requires_grad or each.is_floating_point())
    }


def buffers(module: Any, frozen: Container[str] = ()) -> dict[str, Any]:
    """Returns the buffers of the state_dict. Others are caches, which each module computes."""
    saved = module.state_dict(keep_vars=True)
    # Some wrappers hide their names in the state_dict, and others don't.
    saved_ids = set(map(id, saved.values()))
    named = {
        name: it for name, it in module.named_buffers() if name in saved or id(it) in saved_ids
    }
    own = _without_wrappers(module, named)
    return {name: buffer for name, buffer in own.items() if name not in frozen}


def unwrapped(module: Any) -> Any:
    """Returns the module inside of `torch.compile` and DistributedDataParallel."""
    word = _wrapped_name(module)
    return unwrapped(dict(module.named_children())[word]) if word else module


def _wrapped_name(module: Any) -> str:
    """Returns the name of the module inside of a wrapper, or "" if it is no wrapper. Those of
    `torch.compile` and of activation checkpointing hide their only child, and forward
    attributes to it."""
    import torch

    parallel = (torch.nn.DataParallel, torch.nn.parallel.DistributedDataParallel)
    if isinstance(module, parallel):
        return "module"
    children = [name for name, _ in module.named_children()]
    has_hidden_child = len(children) == 1 and children[0].startswith("_")
    if has_hidden_child and type(module).__getattr__ is not torch.nn.Module.__getattr__:
        return children[0]
    return ""


def _without_wrappers(module: Any, tensors: dict[str, Any]) -> dict[str, Any]:
    """Leaves out the parts of names that wrappers add, such as "module"."""
    inner: set[str] = set()
    for path, child in module.named_modules():
        if word := _wrapped_name(child):
            inner.add(f"{path}.{word}" if path else word)
    if not inner:
        return tensors

    def plain(name: str) -> str:
        words = name.split(".")
        return ".".join(
            word for at, word in enumerate(words) if ".".join(words[: at + 1]) not in inner
        )

    return {plain(name): tensor for name, tensor in tensors.items()}


def _like(tensor: Any, is_parameter: bool) -> np.ndarray:
    """Returns an array with the shape and dtype that the tensor has in a model, without its
    data."""
    is_wide = not is_parameter or tensor.element_size() > 4
    return np.broadcast_to(np.zeros((), np.float64 if is_wide else np.float32), tuple(tensor.shape))


def _is_exact(array: np.ndarray) -> bool:
    """Returns whether float64 can represent a buffer."""
    if array.dtype.kind not in "biuf":
        return False
    with np.errstate(all="ignore"):
        wide = array.astype(np.float64)
        return bool(np.isfinite(wide).all() and np.array_equal(wide.astype(array.dtype), array))


def arrays(tensors: Mapping[str, Any]) -> Params:
    """Returns tensors as dense arrays. float16 and bfloat16 become float32, which has all their
    values."""
    with gpu_copies.Batch() as batch:
        return {name: _array(name, tensor, batch) for name, tensor in tensors.items()}


def _array(name: str, tensor: Any, batch: gpu_copies.Batch) -> np.ndarray:
    import torch

    tensor = tensor.detach().to_dense() if tensor.is_sparse else tensor.detach()
    if is_sharded(tensor):
        is_first = tensor.device_mesh.get_rank() == 0
        tensor = tensor.full_tensor()
        if not is_first:
            return _like(tensor, is_parameter=True)
    if inner_tensors(tensor):
        raise TensorFileError(
            f"tensor `{name}` is a {type(tensor).__name__}, whose parts can't be averaged: "
            "freeze it with requires_grad_(False), or train a plain tensor in its place"
        )
    is_narrow = tensor.is_floating_point() and tensor.element_size() < 4
    on_host = batch.to_host(tensor, torch.float32 if is_narrow else None)
    try:
        found: np.ndarray = on_host.numpy()
    except (TypeError, RuntimeError) as error:
        raise TensorFileError(
            f"tensor `{name}` has dtype {tensor.dtype}, which NumPy doesn't have"
        ) from error
    return found
