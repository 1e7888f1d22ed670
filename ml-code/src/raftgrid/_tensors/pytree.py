"""Converts between named arrays and the parameters of a script.

These can be a dict of NumPy arrays, a torch module, or a tree of arrays as in JAX.

The name of a leaf has the keys, indices and fields on the way from the root, such as
"layers.0.weight". So the same tree gives the same file everywhere. This module doesn't import torch
and jax. It uses them if the script has.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import numpy as np

from ..errors import TensorFileError
from . import tensor_file, torch_module
from .tensor_file import Params

Path = tuple[str, ...]


def is_module(value: Any) -> bool:
    """Returns whether `value` is a torch.nn.Module."""
    torch = sys.modules.get("torch")
    return torch is not None and hasattr(torch, "nn") and isinstance(value, torch.nn.Module)


def values(params: Any) -> Params:
    """Returns the parameters by name. Raises TensorFileError if a leaf isn't an array, or two
    leaves have the same name."""
    if _is_dict_of_arrays(params):
        return dict(params)
    if is_module(params):
        return torch_module.values(params)
    if isinstance(params, Iterator):
        raise TensorFileError(
            "the parameters are an iterator: "
            "pass a dict of arrays, or with PyTorch the module itself"
        )
    if _is_flat(params):
        return {name: np.asarray(value) for name, value in params.items()}
    found: Params = {}
    for path, leaf in _flatten(params)[0]:
        name = ".".join(path)
        if name in found:
            raise TensorFileError(f"two leaves of the tree have the name `{name}`")
        if not _is_array(leaf):
            kind = type(leaf).__name__
            raise TensorFileError(
                f"parameter `{name}` is a {kind}, it must be an array, for example numpy.zeros(1)"
            )
        found[name] = torch_module.arrays({name: leaf})[name] if _is_tensor(leaf) else leaf
    return {name: np.asarray(leaf) for name, leaf in found.items()}


def fill(target: Any, model: Mapping[str, np.ndarray]) -> Any:
    """Copies the model into a flat dict or a module, and returns it. Of any other tree, it
    overwrites the leaves that can change, and returns a new tree with the whole model.

    Raises TensorFileError if names, shapes or dtypes differ. Then `target` is unchanged.
    """
    if _is_dict_of_arrays(target):
        return tensor_file.fill(target, model)
    if is_module(target):
        torch_module.fill(target, model)
        return target
    if _is_flat(target) and all(isinstance(value, np.ndarray) for value in target.values()):
        return tensor_file.fill(target, model)
    wrong = tensor_file.difference(model, values(target))
    if wrong is not None:
        raise TensorFileError(f"the parameters don't fit the model: {wrong}")
    if isinstance(target, dict) and _is_flat(target):
        # NumPy scalars can't be overwritten, so arrays take their place.
        target.update(values(target))
        return tensor_file.fill(target, model)
    leaves, unflatten = _flatten(target)
    return unflatten([_fill_leaf(leaf, model[".".join(path)]) for path, leaf in leaves])


def fixed_leaves(tree: Any) -> list[Any]:
    """Returns the leaves that `fill` can't overwrite, such as those of JAX."""
    if _is_dict_of_arrays(tree) or is_module(tree):
        return []
    return [leaf for _, leaf in _flatten(tree)[0] if not _is_writable(leaf)]


def first_leaf(params: Any) -> Any:
    """Returns a module itself, and None for an empty tree."""
    return params if is_module(params) else next((leaf for _, leaf in _flatten(params)[0]), None)


def is_single(value: Any) -> bool:
    """Returns whether `value` is one number or array, which has no name."""
    return isinstance(value, float) or _is_array(value)


def _is_dict_of_arrays(params: Any) -> bool:
    """Recognizes the most common form quickly. It needs no conversion."""
    if type(params) is not dict:
        return False
    for name, value in params.items():
        if type(name) is not str or type(value) is not np.ndarray:
            return False
    return True


def _is_flat(params: Any) -> bool:
    return isinstance(params, Mapping) and all(
        isinstance(name, str) and (isinstance(value, np.ndarray) or _is_number(value))
        for name, value in params.items()
    )


def _is_number(value: Any) -> bool:
    return isinstance(value, np.generic)


def _is_array(value: Any) -> bool:
    return isinstance(value, (np.ndarray, np.generic)) or (
        hasattr(value, "__array__") and hasattr(value, "dtype")
    )


def _is_tensor(value: Any) -> bool:
    return isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ()))


def _is_writable(leaf: Any) -> bool:
    return _is_tensor(leaf) or (isinstance(leaf, np.ndarray) and leaf.flags.writeable)


def _fill_leaf(leaf: Any, array: np.ndarray) -> Any:
    """Returns the leaf of the new tree. An optimizer or a graph may know a tensor, so it stays."""
    if _is_tensor(leaf):
        leaf.detach().copy_(sys.modules["torch"].from_numpy(np.array(array)))
        leaf.grad = None
        return leaf
    if _is_writable(leaf):
        np.copyto(leaf, array)
    jax = sys.modules.get("jax")
    if jax is not None and isinstance(leaf, getattr(jax, "Array", ())):
        return jax.numpy.asarray(array)
    return np.array(array)


def _flatten(tree: Any) -> tuple[list[tuple[Path, Any]], Callable[[list[Any]], Any]]:
    """Returns the leaves of a tree with their paths, and a function that makes the same tree from
    other leaves."""
    jax = sys.modules.get("jax")
    if jax is not None and hasattr(jax, "tree_util"):
        found, shape = jax.tree_util.tree_flatten_with_path(tree)
        return [
            (tuple(_key_name(entry) for entry in path), leaf) for path, leaf in found
        ], shape.unflatten
    leaves: list[tuple[Path, Any]] = []
    _collect(tree, (), leaves)
    return leaves, lambda new: _rebuild(tree, iter(new))


def _key_name(entry: Any) -> str:
    """Returns the name of a key of jax.tree_util. Each kind of key has another attribute for it."""
    for attribute in ("key", "idx", "name"):
        if hasattr(entry, attribute):
            return str(getattr(entry, attribute))
    return str(entry)


def _children(tree: Any) -> list[tuple[str, Any]] | None:
    """Returns the children in the order of jax.tree_util, which sorts the keys of a dict. Returns
    None for a leaf."""
    if isinstance(tree, Mapping):
        return [(str(key), tree[key]) for key in sorted(tree)]
    if isinstance(tree, tuple) and hasattr(tree, "_fields"):
        return [(name, getattr(tree, name)) for name in tree._fields]
    if isinstance(tree, (list, tuple)):
        return [(str(index), item) for index, item in enumerate(tree)]
    return [] if tree is None else None


def _collect(tree: Any, path: Path, leaves: list[tuple[Path, Any]]) -> None:
    children = _children(tree)
    if children is None:
        leaves.append((path, tree))
        return
    for word, child in children:
        _collect(child, (*path, word), leaves)


def _rebuild(tree: Any, leaves: Any) -> Any:
    if isinstance(tree, Mapping):
        new: dict[Any, Any] = {key: _rebuild(tree[key], leaves) for key in sorted(tree)}
        return {key: new[key] for key in tree}
    if isinstance(tree, tuple) and hasattr(tree, "_fields"):
        return type(tree)(*[_rebuild(item, leaves) for item in tree])
    if isinstance(tree, (list, tuple)):
        return type(tree)([_rebuild(item, leaves) for item in tree])
    return None if tree is None else next(leaves)
