"""Compares the files that two runs of a script have written."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import safetensors.torch
import torch

_TORCH_SUFFIXES = (".pt", ".pth", ".ckpt", ".bin", ".tar")


class Outputs(NamedTuple):
    """The digests of files, by their paths."""

    tensors: dict[str, bytes]
    """Of the tensors alone, because a checkpoint also has paths and times."""
    others: dict[str, bytes]


def read(folder: Path) -> Outputs:
    """It unpickles the files, so they must be the user's own."""
    outputs = Outputs({}, {})
    for path in folder.rglob("*"):
        if not path.is_file() or "__pycache__" in path.parts:
            continue
        name = str(path.relative_to(folder))
        if digests := list(_digests(_load(path))):
            outputs.tensors[name] = hashlib.sha256(b"".join(digests)).digest()
        else:
            outputs.others[name] = hashlib.sha256(path.read_bytes()).digest()
    return outputs


def differences(one: dict[str, bytes], other: dict[str, bytes]) -> list[str]:
    """Returns the files that differ, or that only one run has."""
    return sorted({name for name, _ in one.items() ^ other.items()})


def _load(path: Path) -> Any:
    try:
        if path.suffix == ".safetensors":
            return dict(sorted(safetensors.torch.load_file(path).items()))
        if path.suffix in _TORCH_SUFFIXES:
            return torch.load(path, map_location="cpu", weights_only=False)
    except Exception:  # any other format counts by its bytes
        return None
    return None


def _digests(value: Any) -> Iterator[bytes]:
    if isinstance(value, torch.Tensor):
        flat = value.detach().to_dense().contiguous().reshape(-1)
        yield hashlib.sha256(flat.view(torch.uint8).numpy()).digest()
    elif isinstance(value, torch.nn.Module):
        yield from _digests(value.state_dict())
    elif isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _digests(item)
