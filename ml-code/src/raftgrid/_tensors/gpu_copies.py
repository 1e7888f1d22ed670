"""Copies between a GPU and the host. This module can be imported without torch.

The copies are asynchronous, and go through one pinned buffer. The host waits when the buffer is
full, and at the end of a batch. It also converts the dtypes, so the GPU never holds a widened
tensor.

A GPU is any device of `torch.accelerator`. Other tensors never touch the buffer. The tests
simulate the GPU.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any

from .._common.limits import STAGING_BYTES

_ALIGNMENT_BYTES = 64
_idle: deque[Any] = deque(maxlen=1)
"""The buffer between two batches. Pinning memory is slow."""


class Batch:
    """A `with` block for copies. Read the results of `to_host` only after it."""

    def __init__(self) -> None:
        self._buffer: Any = None
        self._used_bytes = 0
        self._devices: set[Any] = set()
        self._arriving: list[tuple[Any, Any]] = []
        """Parts of the results of `to_host`, each with its slot in the buffer."""

    def __enter__(self) -> Batch:
        return self

    def __exit__(self, *_: Any) -> None:
        if self._buffer is not None:
            self._flush()
            _idle.append(self._buffer)

    def to_host(self, tensor: Any, dtype: Any = None) -> Any:
        """Returns the values on the CPU. It copies a tensor of the CPU only for another `dtype`."""
        import torch

        tensor = tensor.detach()
        dtype = dtype or tensor.dtype
        if not _is_staged(tensor):
            return tensor.cpu().to(dtype)
        found = torch.empty(tensor.shape, dtype=dtype, device="cpu")
        for on_device, slot, on_host in self._parts(tensor.reshape(-1), found.view(-1)):
            slot.copy_(on_device, non_blocking=True)
            self._arriving.append((on_host, slot))
        return found

    def to_device(self, tensor: Any, like: Any) -> Any:
        """Returns a copy with the GPU and the dtype of `like`. If that is on no GPU, or `tensor` is
        on one already, it returns `tensor`."""
        if not _is_staged(like) or _is_on_gpu(tensor):
            return tensor
        found = like.new_empty(tensor.shape)
        self.copy(found, tensor)
        return found

    def copy(self, target: Any, source: Any) -> None:
        """Copies a tensor of the CPU into one with the same shape. The GPU can use it at once."""
        target = target.detach()
        if not _is_staged(target):
            target.copy_(source)
        elif not target.is_contiguous():
            target.copy_(self.to_device(source, target))
        else:
            for on_device, slot, on_host in self._parts(target.view(-1), source.reshape(-1)):
                slot.copy_(on_host)
                on_device.copy_(slot, non_blocking=True)

    def _parts(self, on_device: Any, on_host: Any) -> Iterator[tuple[Any, Any, Any]]:
        """Cuts two flat tensors into parts. Yields these with a free slot of the buffer between
        them."""
        if self._buffer is None:
            self._buffer = _take_buffer()
        start = 0
        value_bytes = on_device.element_size()
        while start < len(on_device):
            if self._used_bytes >= len(self._buffer):
                self._flush()
            count = min(
                len(on_device) - start, (len(self._buffer) - self._used_bytes) // value_bytes
            )
            slot = self._buffer[self._used_bytes :][: count * value_bytes]
            self._used_bytes += len(slot) + -len(slot) % _ALIGNMENT_BYTES
            self._devices.add(on_device.device)
            yield (
                on_device[start : start + count],
                slot.view(on_device.dtype),
                on_host[start : start + count],
            )
            start += count

    def _flush(self) -> None:
        import torch

        for device in self._devices:
            torch.accelerator.current_stream(device).synchronize()
        for on_host, slot in self._arriving:
            on_host.copy_(slot)
        self._used_bytes = 0
        self._devices = set()
        self._arriving = []


def gpu_kind() -> str:
    """Returns the type of this machine's GPUs, such as "cuda", or "" if it has none."""
    import torch

    return torch.accelerator.current_accelerator().type if torch.accelerator.is_available() else ""


def _is_on_gpu(tensor: Any) -> bool:
    return not tensor.is_cpu and tensor.device.type == gpu_kind()


def _is_staged(tensor: Any) -> bool:
    """Returns False also for tensors that aren't one block of memory, such as a DTensor."""
    return _is_on_gpu(tensor) and not (
        tensor.is_sparse or tensor.is_quantized or hasattr(tensor, "__tensor_flatten__")
    )


def _take_buffer() -> Any:
    try:
        return _idle.pop()
    except IndexError:
        return _pinned(STAGING_BYTES)


def _pinned(size_bytes: int) -> Any:
    import torch

    with torch.inference_mode(False):  # later batches may write to it outside of that mode
        try:
            return torch.empty(size_bytes, dtype=torch.uint8, device="cpu", pin_memory=True)
        except RuntimeError:  # not every kind of device can pin memory
            return torch.empty(size_bytes, dtype=torch.uint8, device="cpu")
