"""Frozen tensors: the part of a torch module that isn't in the job's model.

Each trainer has its own copy. The model has only their SHA-256, in its description. See
docs/internals/decisions/0066-frozen-tensors.md. This module can be imported without torch.
"""

from __future__ import annotations

import json
import math
from collections.abc import Container, Iterator
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from .._common.limits import FROZEN_COPY_BYTES_MAX, FROZEN_SAMPLES
from ..errors import ScriptRefused, TensorFileError
from . import adapter, gpu_copies, tensor_file, torch_module
from .nested_values import DTYPES

Tensors = dict[str, Any]
"""Tensors of torch, by their names in a model."""

_DTYPES = {**DTYPES, "float8_e4m3fn": "F8_E4M3", "float8_e5m2": "F8_E5M2", "complex64": "C64"}
_DECLARE = "pass trained_later=[layer] to init_model, to Run or to the callback"


class Description(NamedTuple):
    """What a model says about the rest of its module."""

    frozen: str
    """SHA-256 of the file of the frozen tensors, in hexadecimal digits."""
    adapter_name: str | None = None
    adapter_config: dict[str, Any] | None = None
    """Only if the model is an adapter of PEFT."""

    def to_json(self) -> str:
        fields = {name: value for name, value in self._asdict().items() if value is not None}
        return json.dumps(fields, sort_keys=True, separators=(",", ":"))

    @classmethod
    def of_model(cls, data: tensor_file.Buffer) -> Description | None:
        """Returns None for a model without frozen tensors. Raises TensorFileError."""
        text = tensor_file.description(data)
        if not text:
            return None
        try:
            return cls(**json.loads(text))
        except (ValueError, TypeError) as error:
            raise TensorFileError(
                f"failed to read the model's description: {error}; try a newer raftgrid"
            ) from error

    def artifact(self, job_id: str) -> str:
        """Returns the name under which a job stores the frozen tensors. It has the form of a
        checkpoint of the first trainer, so the cluster deletes it with the job."""
        return f"{job_id}/trainer-0/frozen/{self.frozen[:32]}"

    def check_equals(self, own: Description | None) -> None:
        """Raises ScriptRefused unless this description of a job's model fits that of the script."""
        if own is None or own.frozen != self.frozen:
            raise ScriptRefused(
                f"the job's model needs frozen tensors with SHA-256 {self.frozen[:16]}, but this "
                f"process has {own.frozen[:16] if own else 'none'}: freeze the same layers in "
                "every process, and load them from the same file or make them from job.seed; "
                "to freeze other layers than an earlier job, load its export in the script"
            )
        setting = adapter.difference(self.adapter_config or {}, own.adapter_config or {})
        if setting is not None:
            raise ScriptRefused(
                f"the adapter's `{setting}` differs from that of the job's model: "
                "use the same config"
            )


def select(module: Any, trained_later: Any) -> Tensors:
    """Returns the tensors that stay out of the first model.

    trained_later: see `Job.init_model`. Raises ValueError if it isn't a part of the module.
    """
    candidates = _candidates(module)
    stay = _ids(module, trained_later) | _ids(module, adapter.resized_embeddings(module))
    for layer in module.modules():
        if getattr(layer, "track_running_stats", False):
            stay.update(map(id, layer.buffers()))
    possible = {**torch_module.parameters(module), **torch_module.buffers(module)}
    return {
        name: tensor
        for name, tensor in candidates.items()
        if not tensor.requires_grad and (id(tensor) not in stay or name not in possible)
    }


def _candidates(module: Any) -> Tensors:
    """A buffer has no flag that says whether it changes. But the base of PEFT is meant to be
    constant, and a quantized one may have all its weights in buffers."""
    buffers = torch_module.buffers(module) if adapter.find(module) is not None else {}
    return {**torch_module.all_parameters(module), **buffers}


def _ids(module: Any, parts: Any) -> set[int]:
    import torch

    found: set[int] = set()
    for part in [parts] if isinstance(parts, (torch.nn.Module, torch.Tensor)) else parts:
        found.update(
            map(
                id,
                [*part.parameters(), *part.buffers()]
                if isinstance(part, torch.nn.Module)
                else [part],
            )
        )
    if not found <= set(map(id, [*module.parameters(), *module.buffers()])):
        raise ValueError(
            "trained_later has something that isn't in the model: pass its layers or parameters"
        )
    return found


class FrozenFile(tensor_file.File):
    """The safetensors file of tensors in their own dtypes. It reads them while it is used, and
    copies at most one at a time. If FSDP2 shards some, all ranks must read it together. Raises
    TensorFileError."""

    def __init__(self, tensors: Tensors) -> None:
        tensors = _flattened(tensors)
        # Wide elements come first, so that each tensor is aligned.
        names = sorted(tensors, key=lambda name: (-tensors[name].element_size(), name.encode()))
        self._tensors = [tensors[name] for name in names]
        self.is_sharded = any(map(torch_module.is_sharded, self._tensors))
        header = {}
        end = 0
        for name, tensor in zip(names, self._tensors):
            kind = _DTYPES.get(str(tensor.dtype).removeprefix("torch."))
            if kind is None or tensor.is_meta or tensor.is_sparse:
                raise TensorFileError(
                    f"failed to read frozen tensor `{name}`, {tensor.dtype} on {tensor.device}: "
                    "it must be dense, be in memory, and have a dtype of safetensors"
                )
            start = end
            end = end + tensor.numel() * tensor.element_size()
            header[name] = {
                "dtype": kind,
                "shape": list(tensor.shape),
                "data_offsets": [start, end],
            }
        super().__init__([tensor_file.header_bytes(header)])
        self._total_bytes += end

    def views(self) -> Iterator[memoryview]:
        import torch

        yield from self.pieces
        for tensor in self._tensors:
            if tensor.numel():
                whole = (
                    tensor.detach().full_tensor()
                    if torch_module.is_sharded(tensor)
                    else tensor.detach()
                )
                flat = whole.contiguous().as_strided((tensor.numel(),), (1,))
                for part in flat.view(torch.uint8).split(FROZEN_COPY_BYTES_MAX):
                    with gpu_copies.Batch() as batch:
                        on_host = batch.to_host(part)
                    yield memoryview(on_host.numpy())


class _Hashed(NamedTuple):
    sha256: str
    own_sha256: bytes
    """The hash of this rank's parts, so that a rank can check them alone."""
    marks: dict[str, Any]
    is_sharded: bool


class Guard:
    """Checks that modules have the frozen tensors of a model.

    It hashes a module once, and again only if the mark of a tensor has changed. So a module may
    move to another device.
    """

    def __init__(self) -> None:
        self._hashed: WeakKeyDictionary[Any, _Hashed] = WeakKeyDictionary()

    def sha256(self, module: Any, tensors: Tensors) -> str:
        """Hashes frozen tensors of a module. All ranks must call it together. Raises
        TensorFileError."""
        file = FrozenFile(tensors)
        own = _own_parts(tensors)
        digest = file.sha256()
        own_digest = FrozenFile(own).sha256() if file.is_sharded else digest
        self._hashed[module] = _Hashed(digest.hex(), own_digest, _marks(own), file.is_sharded)
        return digest.hex()

    def check(
        self, module: Any, model: Container[str], expected: str, reads_all: bool = False
    ) -> Tensors:
        """Returns the frozen tensors of a module. Raises ScriptRefused unless they have the
        expected SHA-256.

        model: the names of the model's tensors.
        reads_all: hash them also if no mark has changed.
        """
        tensors = {
            name: tensor for name, tensor in _candidates(module).items() if name not in model
        }
        known = self._hashed.get(module)
        # Lightning shards a module after the job has got it.
        is_sharded = any(map(torch_module.is_sharded, tensors.values()))
        if known is None or known.sha256 != expected or known.is_sharded != is_sharded:
            if self.sha256(module, tensors) == expected:
                return tensors
            raise ScriptRefused(
                "the frozen tensors of the module aren't those of the job's model, "
                "and loading doesn't replace them: "
                "use the module that init_model got, or one with the same frozen tensors"
            )
        own = _own_parts(tensors)
        marks = _marks(own)
        changed = sorted({name for name, _ in marks.items() ^ known.marks.items()})
        if not (changed or reads_all) or FrozenFile(own).sha256() == known.own_sha256:
            self._hashed[module] = known._replace(marks=marks)
            return tensors
        which = f"frozen tensor `{changed[0]}`" if changed else "a frozen tensor"
        raise ScriptRefused(f"{which} has changed, but the job's model doesn't have it: {_DECLARE}")


def check_not_trained(tensors: Tensors) -> None:
    """Raises ScriptRefused if the script has unfrozen one of them."""
    for name, tensor in tensors.items():
        if tensor.requires_grad or tensor.grad is not None:
            raise ScriptRefused(
                f"parameter `{name}` was frozen at the start, so the job can't train it: {_DECLARE}"
            )


def _own_parts(tensors: Tensors) -> Tensors:
    own = {
        name: each.to_local() if torch_module.is_sharded(each) else each
        for name, each in tensors.items()
    }
    return _flattened(own)


def _flattened(tensors: Tensors) -> Tensors:
    """Replaces a tensor subclass by its parts, with names such as `weight.scale`."""
    flat: Tensors = {}
    for name, tensor in tensors.items():
        parts = {f"{name}.{part}": it for part, it in torch_module.inner_tensors(tensor).items()}
        flat.update(_flattened(parts) if parts else {name: tensor})
    return flat


def _marks(tensors: Tensors) -> dict[str, Any]:
    """Returns something cheap that changes with almost any write: the sum of a tensor's words,
    which its device computes, and some of its values."""
    with gpu_copies.Batch() as batch:
        samples = {
            name: [batch.to_host(_sum_of_words(tensor)), batch.to_host(_sample(tensor))]
            for name, tensor in tensors.items()
            if tensor.numel()
        }
    return {name: _mark(tensor, samples.get(name, [])) for name, tensor in tensors.items()}


def _sum_of_words(tensor: Any) -> Any:
    """The sum overflows, so it needs no wider copy of the tensor."""
    import torch

    flat = tensor.detach().contiguous().as_strided((tensor.numel(),), (1,)).view(torch.uint8)
    word_bytes = math.gcd(8, len(flat), flat.storage_offset())
    word = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}[word_bytes]
    return flat.view(word).sum(dtype=word)


def _sample(tensor: Any) -> Any:
    import torch

    span = 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride()))
    stride = span // FROZEN_SAMPLES | 1  # odd, or all samples may be in one column
    return (
        tensor.detach()
        .as_strided(((span - 1) // stride + 1,), (stride,))
        .contiguous()
        .view(torch.uint8)
    )


def _mark(tensor: Any, samples: list[Any]) -> tuple[Any, ...]:
    values = b"".join(each.numpy().tobytes() for each in samples)
    return tensor.data_ptr(), tensor.dtype, tensor.shape, values
