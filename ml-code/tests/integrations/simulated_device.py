"""A device with real values that counts its traffic. It is PyTorch's backend PrivateUse1.

Importing this module changes PyTorch for good, so only a forked process may do it.
"""

from collections import Counter

import torch
from torch.utils._pytree import tree_leaves, tree_map_only
from torch.utils.backend_registration import _setup_privateuseone_for_python_backend

_setup_privateuseone_for_python_backend("sim")
_generator = torch.Generator()
"""Like a GPU, the device has its own random numbers."""
torch.sim.manual_seed_all = _generator.manual_seed
torch.sim.get_rng_state = _generator.get_state
torch.sim.set_rng_state = _generator.set_state
DEVICE = torch.device("sim:0")
traffic = Counter()
"""Bytes `to host` and `to device`, and the `waits` for a value or a stream."""
_READS_A_VALUE = (torch.ops.aten._local_scalar_dense.default, torch.ops.aten.is_nonzero.default)


class OnDevice(torch.Tensor):
    """Like a tensor of CUDA, it refuses `numpy` and operations with tensors of the host."""

    __torch_function__ = torch._C._disabled_torch_function_impl

    def __new__(cls, content):
        made = torch.Tensor._make_wrapper_subclass(
            cls, content.shape, content.stride(), dtype=content.dtype, device=DEVICE
        )
        made.content = content
        return made

    def __reduce_ex__(self, protocol):
        return to_device, (self.cpu(),)

    @classmethod
    def __torch_dispatch__(cls, operation, _, args=(), options=None):
        if operation is torch.ops.aten.copy_.default:
            return _copy(args[1], args[0])
        if any(type(each) is torch.Tensor and each.ndim for each in tree_leaves(args)):
            raise RuntimeError(f"{operation} mixes devices")
        options = dict(options or {})
        goes_to_host = options.pop("device", DEVICE).type == "cpu"
        traffic["waits"] += operation in _READS_A_VALUE
        contents, options = tree_map_only(cls, _content, (args, options))
        result = _compute(operation, contents, options)
        if goes_to_host:
            traffic["to host"] += args[0].nbytes
            return result
        if operation._schema.is_mutable:
            return None if result is None else args[0]
        return tree_map_only(torch.Tensor, cls, result)


def to_device(tensor):
    return tensor.to(DEVICE)


def _compute(operation, args, options):
    if torch.Tag.nondeterministic_seeded not in operation.tags:
        return operation(*args, **options)
    of_host = torch.get_rng_state()
    torch.set_rng_state(_generator.get_state())
    result = operation(*args, **options)
    _generator.set_state(torch.get_rng_state())
    torch.set_rng_state(of_host)
    return result


def _content(tensor):
    return getattr(tensor, "content", tensor)


def _copy(source, target, non_blocking=False):
    if isinstance(source, OnDevice) != isinstance(target, OnDevice):
        traffic["to device" if isinstance(target, OnDevice) else "to host"] += source.nbytes
    _content(target).copy_(_content(source))
    return target


def _empty(size, dtype=None, **_):
    return OnDevice(torch.empty(size, dtype=dtype))


def _empty_strided(size, stride, dtype=None, **_):
    return OnDevice(torch.empty_strided(size, stride, dtype=dtype))


_library = torch.library.Library("aten", "IMPL")
_library.impl("empty.memory_format", _empty, "PrivateUse1")
_library.impl("empty_strided", _empty_strided, "PrivateUse1")
_library.impl("_copy_from", _copy, "PrivateUse1")
torch.serialization.add_safe_globals([to_device])


class _Stream:
    def synchronize(self):
        traffic["waits"] += 1


torch.accelerator.current_stream = lambda device=None: _Stream()
