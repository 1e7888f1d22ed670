"""The file of a stored state: named parts, one after the other."""

from __future__ import annotations

import json
import tempfile
import zipfile
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch

from .._common.redaction import TASK_SECRETS
from .._trainer.snapshot import Snapshot
from ..errors import ScriptRefused

Parts = dict[str, Snapshot]
_LENGTH_BYTES = 8


def pack(parts: Mapping[str, Snapshot]) -> Snapshot:
    """Copies none of the parts."""
    header = of_json({name: len(part) for name, part in parts.items()})
    length = Snapshot([len(header).to_bytes(_LENGTH_BYTES, "little")])
    return Snapshot.join([length, header, *parts.values()])


def unpack(file: Snapshot) -> Parts:
    """Undoes `pack`."""
    start = _LENGTH_BYTES + int.from_bytes(bytes(file.cut(0, _LENGTH_BYTES)), "little")
    parts = {}
    for name, length in to_json(file.cut(_LENGTH_BYTES, start)).items():
        parts[name] = file.cut(start, start + length)
        start += length
    return parts


def of_json(value: Any) -> Snapshot:
    return Snapshot([json.dumps(value).encode()])


def to_json(part: Snapshot) -> Any:
    return json.loads(bytes(part))


def of_values(values: Any) -> Snapshot:
    """Saves values with PyTorch. Raises ScriptRefused if `to_values` couldn't load them."""
    with tempfile.TemporaryFile() as file, torch.serialization.safe_globals(_numpy_globals()):
        torch.save(values, file)
        file.seek(0)
        check_may_be_stored(file)
        return Snapshot.of_file(file)


def check_may_be_stored(file: Any) -> None:
    """Raises ScriptRefused now, and not after the first crash, if `torch.load` won't read the
    file. Also raises it for a secret of the task."""
    if unsafe := torch.serialization.get_unsafe_globals_in_checkpoint(file):
        raise ScriptRefused(
            f"the state has a {min(unsafe)}, which torch.load doesn't trust: "
            "use tensors, numbers, lists and dicts, or torch.serialization.add_safe_globals"
        )
    with zipfile.ZipFile(file) as archive:
        pickles = [archive.read(name) for name in archive.namelist() if name.endswith(".pkl")]
    if secret := TASK_SECRETS.find(b"".join(pickles)):
        raise ScriptRefused(
            f"the state contains the secret {secret}, and would be stored in the cluster: "
            "keep it out of run.state and of the declared objects"
        )


def to_values(part: Snapshot, on_host: bool = False) -> Any:
    """The file comes from the cluster, so it must not be able to run code.

    on_host: False puts each tensor on the device that it came from.
    """
    with tempfile.TemporaryFile() as file, torch.serialization.safe_globals(_numpy_globals()):
        file.writelines(part.views())
        file.seek(0)
        return torch.load(file, "cpu" if on_host else None, weights_only=True)


def _numpy_globals() -> list[Any]:
    """Returns what pickles of NumPy's numbers and arrays need, unless the script allows it too."""
    constructors = [np.zeros(1).__reduce__()[0], np.float64(0).__reduce__()[0]]
    dtypes = [type(np.dtype(code)) for code in "?bhilqBHILQefdU"]
    allowed = torch.serialization.get_safe_globals()
    return [each for each in (np.ndarray, np.dtype, *constructors, *dtypes) if each not in allowed]
