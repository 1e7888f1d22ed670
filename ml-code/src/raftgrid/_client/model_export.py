"""Writes the newest model of a job as files that other libraries load."""

from __future__ import annotations

import json
import math
import mmap
import os
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from .._common.digests import Digests
from .._tensors import adapter, tensor_file
from .._tensors.frozen import Description
from ..errors import RaftgridError
from . import artifacts
from .control_plane import Client

_MODEL = "model.safetensors"
_ADAPTER = "adapter_model.safetensors"
_ADAPTER_CONFIG = "adapter_config.json"


class _Tensor(NamedTuple):
    dtype: str
    shape: list[int]
    data: memoryview


def write(client: Client, job_id: str, folder: Path) -> list[str]:
    """Returns the names of the files. Raises OSError, and RaftgridError if they would be
    incomplete."""
    for name in (_MODEL, _ADAPTER, _ADAPTER_CONFIG):
        # A loader could combine it with the new files.
        if (folder / name).exists():
            raise RaftgridError(f"{folder / name} exists: remove it, or choose another folder")
    model = _download(client, f"{job_id}/model@latest", folder)
    if model is None:
        raise RaftgridError(f"job {job_id} has no model yet; try: gridctl job describe {job_id}")
    tensors = _read(model)
    description = Description.of_model(model)
    files: dict[str, Iterable[tensor_file.Buffer]] = {}
    if description is None:
        files[_MODEL] = _pieces(tensors)
    else:
        frozen = _download(
            client, description.artifact(job_id), folder, bytes.fromhex(description.frozen)
        )
        if frozen is not None:
            files[_MODEL] = _pieces({**_read(frozen), **tensors})
        if description.adapter_name is not None:
            saved = {
                adapter.saved_name(name, description.adapter_name): each
                for name, each in tensors.items()
            }
            files[_ADAPTER] = _pieces(saved)
            files[_ADAPTER_CONFIG] = [json.dumps(description.adapter_config, indent=2).encode()]
    if not files:
        raise RaftgridError(
            f"the cluster doesn't have the frozen tensors of job {job_id}, "
            "so the model would be incomplete; to get only the others, "
            f"try: gridctl artifact get {job_id}/model@latest trained.safetensors"
        )
    folder.mkdir(parents=True, exist_ok=True)
    for name, pieces in files.items():
        partial = folder / f"{name}.partial"
        with partial.open("wb") as file:
            file.writelines(pieces)
        os.replace(partial, folder / name)
    return list(files)


def _download(client: Client, artifact: str, folder: Path, sha256: bytes = b"") -> mmap.mmap | None:
    """Returns None if the artifact doesn't exist. It may be larger than the memory, so its file is
    on the disk of `folder`."""
    existing = next(each for each in (folder, *folder.absolute().parents) if each.is_dir())
    with tempfile.TemporaryFile(dir=existing) as file:
        if not artifacts.get_into(client, artifact, file, Digests(sha256)):
            return None
        return mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)


def _read(data: tensor_file.Buffer) -> dict[str, _Tensor]:
    header, body = tensor_file.split(data)
    return {
        name: _Tensor(entry["dtype"], entry["shape"], body[slice(*entry["data_offsets"])])
        for name, entry in json.loads(header).items()
        if name != "__metadata__"
    }


def _pieces(tensors: dict[str, _Tensor]) -> list[tensor_file.Buffer]:
    # Wide elements come first, so that each tensor is aligned.
    names = sorted(
        tensors,
        key=lambda name: -(len(tensors[name].data) // max(math.prod(tensors[name].shape), 1)),
    )
    header: dict[str, Any] = {"__metadata__": {"format": "pt"}}  # Transformers looks for it
    end = 0
    for name in names:
        dtype, shape, data = tensors[name]
        start = end
        end = end + len(data)
        header[name] = {"dtype": dtype, "shape": shape, "data_offsets": [start, end]}
    return [tensor_file.header_bytes(header), *(tensors[name].data for name in names)]
