"""Checkpoints, for scripts with their own loop. Train jobs save their model and optimizer every
round.

`save` writes a new version, or nothing. In a cluster, a version is an artifact with the name
TASK/NAME/VERSION. A replicated key names the newest version, and lists the older ones. Only the
newest attempt of a task can write this key, so an older attempt can't replace its checkpoints
(LeaseLost).

Without a cluster, versions are files in the folder that RAFTGRID_CHECKPOINTS names, or
`checkpoints`.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable, Dict, List, Optional, Protocol, Tuple

import grpc

from ._client import artifacts
from ._client.control_plane import Client, client_from_environment
from ._common.limits import (
    CALL_TIMEOUT_S,
    CHECKPOINT_ATTEMPTS_MAX,
    CHECKPOINTS_KEPT_MAX,
    RETRY_FIRST_S,
)
from ._generated.wire_limits import ID_BYTES_MAX
from ._tensors import nested_values, pytree, torch_module
from .errors import RaftgridError, TensorFileError
from .kv import Keys, WriteRefused

DEFAULT_NAME = "checkpoint"
KIND = "checkpoint"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_OWNER = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]*")
_VERSION_BYTES_MAX = 20

Pack = Callable[[int], bytes]
"""Makes the file of a checkpoint from its version."""


@dataclass(frozen=True)
class Checkpoint:
    """A loaded checkpoint."""

    version: int
    """Version, from 1. Newer versions are higher, and numbers may be missing."""
    params: Any
    """The argument of `load` with the saved values, or a dict of NumPy arrays."""
    state: Any
    """The state that was saved."""
    sha256: str
    """SHA-256 of the file, in hexadecimal digits."""


class Store(Protocol):
    """Stores versions of checkpoints."""

    def save(self, name: str, pack: Pack, keep: int) -> int:
        """Stores a new version, deletes all but the newest `keep`, and returns the version."""

    def load(self, name: str, version: Optional[int]) -> Optional[bytes]:
        """Returns the file of a version, or of the newest one. Returns None if it doesn't exist."""


class Checkpoints:
    """Saves and loads checkpoints. `Job.checkpoint` returns it."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def save(
        self, params: Any, state: Any = None, *, name: str = DEFAULT_NAME, keep: int = 3
    ) -> int:
        """Saves a checkpoint, and returns its version when it is durable. It waits while the
        cluster is down.

        Args:
            params: arrays of any shape and dtype as a dict or a tree, or a `torch.nn.Module` with
                its buffers. With the state, they can have 256 GiB.
            state: nested dicts, lists and tuples of arrays, numbers and strings, such as
                `{"epoch": 3, "optimizer": optimizer.state_dict()}`.
            name: keeps several series apart. 1 to 64 letters, digits, '.', '_' and '-'.
            keep: number of versions to keep, at least 1. A cluster keeps at most 1,000.

        Raises:
            TensorFileError: a value can't be saved.
            ValueError: `name` or `keep` is invalid.
            LeaseLost: the task has ended, or belongs to another attempt.
            OSError: there is no cluster, and the folder can't be written.
        """
        value: Dict[str, Any] = {"state": state}
        if pytree.is_module(params):
            value.update(
                params=torch_module.parameter_values(params),
                buffers=torch_module.buffer_values(params),
            )
        else:
            value["params"] = pytree.values(params)
        if keep < 1:
            raise ValueError(f"keep is {keep}, it must be at least 1")
        return self._store.save(
            _checked(name),
            lambda version: nested_values.pack(value, {"version": str(version)}),
            keep,
        )

    def load(
        self, params: Any = None, *, name: str = DEFAULT_NAME, version: Optional[int] = None
    ) -> Optional[Checkpoint]:
        """Loads a version, or the newest one. Returns None if it doesn't exist.

        Args:
            params: gets the values, like the argument of `Step.load`. None: a new dict of arrays.

        Raises:
            TensorFileError: names, shapes or dtypes differ, or the file is corrupt.
            ValueError: `name` is invalid.
            TransferError: the download was corrupt several times.
            RaftgridError: the artifact of the newest version was deleted.
        """
        data = self._store.load(_checked(name), version)
        if data is None:
            return None
        value, metadata = nested_values.unpack(data)
        if not isinstance(value, dict) or "params" not in value or "version" not in metadata:
            raise TensorFileError("failed to read the checkpoint: the file has something else")
        filled = value["params"] if params is None else pytree.fill(params, value["params"])
        if pytree.is_module(params):
            torch_module.set_buffers(params, value.get("buffers", {}))
        return Checkpoint(
            int(metadata["version"]), filled, value["state"], hashlib.sha256(data).hexdigest()
        )


def _checked(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"name is {name!r}, it must be 1 to 64 letters, digits, '.', '_' and '-', "
            "starting with a letter or digit"
        )
    return name


class FolderStore:
    """Stores versions as files NAME/VERSION.safetensors. Several processes can share the folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def _versions(self, name: str) -> List[int]:
        names = (
            path.name[: -len(".safetensors")]
            for path in (self._folder / name).glob("*.safetensors")
        )
        return sorted(int(text) for text in names if text.isdigit())

    def _path(self, name: str, version: int) -> Path:
        return self._folder / name / f"{version:08}.safetensors"

    def save(self, name: str, pack: Pack, keep: int) -> int:
        folder = self._folder / name
        folder.mkdir(parents=True, exist_ok=True)
        # Checkpoints beside a script don't travel with it.
        ignore = self._folder / ".raftgridignore"
        if not ignore.exists() and not any(self._folder.glob("*.py")):
            ignore.write_text("*\n")
        version = max(self._versions(name), default=0) + 1
        while not self._create(folder, self._path(name, version), pack(version)):
            version += 1
        for old in self._versions(name)[:-keep]:
            self._path(name, old).unlink(missing_ok=True)
        return version

    @staticmethod
    def _create(folder: Path, path: Path, data: bytes) -> bool:
        """Writes a file, and names it when it is durable. Returns False if the name is taken."""
        handle, temporary = tempfile.mkstemp(prefix=".", dir=folder)
        try:
            with os.fdopen(handle, "wb") as out:
                out.write(data)
                out.flush()
                os.fsync(out.fileno())
            os.link(temporary, path)  # unlike a rename, it never replaces a file
        except FileExistsError:
            return False
        finally:
            os.unlink(temporary)
        directory = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
        return True

    def load(self, name: str, version: Optional[int]) -> Optional[bytes]:
        # If another process deletes the newest version before it is read, there is a newer one.
        while True:
            wanted = max(self._versions(name), default=None) if version is None else version
            if wanted is None:
                return None
            try:
                return self._path(name, wanted).read_bytes()
            except FileNotFoundError:
                if version is not None:
                    return None


class ClusterStore:
    """Stores versions as artifacts of the cluster, and names the newest one in a replicated key.

    The artifacts have different names instead of being versions of one name. Otherwise an attempt
    that lost its lease could push out the versions of the newest attempt.
    """

    def __init__(self, task_id: str, client: Optional[Client] = None) -> None:
        self._client = client if client is not None else client_from_environment(waits=True)
        self._keys = Keys.for_task(self._client)
        self._task_id = task_id

    def _key(self, name: str) -> str:
        return f"checkpoint/{self._task_id}/{name}"

    def _artifact(self, name: str, version: int) -> str:
        # Names of artifacts allow fewer characters than ids of tasks, and have the same length.
        owner = self._task_id
        if (
            not _OWNER.fullmatch(owner)
            or len(f"{owner}/{name}/") + _VERSION_BYTES_MAX > ID_BYTES_MAX
        ):
            owner = hashlib.sha256(owner.encode()).hexdigest()[:32]
        return f"{owner}/{name}/{version}"

    def _newest(self, name: str) -> Tuple[int, Dict[str, Any]]:
        """Returns the revision and content of the key."""
        value = self._keys.get(self._key(name))
        return (0, {"version": 0}) if value is None else (value.revision, json.loads(value.data))

    def save(self, name: str, pack: Pack, keep: int) -> int:
        for _ in range(CHECKPOINT_ATTEMPTS_MAX):
            revision, last = self._newest(name)
            version, data, artifact_id = self._put(name, last["version"] + 1, pack)
            older = last.get("older", []) + ([last["artifact"]] if last["version"] else [])
            surplus = max(0, len(older) + 1 - min(keep, CHECKPOINTS_KEPT_MAX))
            newest = {
                "version": version,
                "artifact": artifact_id,
                "sha256": hashlib.sha256(data).hexdigest(),
                "bytes": len(data),
                "older": older[surplus:],
                "going": older[:surplus],
            }
            # The last save may have failed before it deleted these.
            self._delete(last.get("going", []))
            text = json.dumps(newest, sort_keys=True, separators=(",", ":")).encode()
            if self._set_newest(name, text, revision):
                self._delete(newest["going"])
                return version
            # Don't delete the artifact: if another attempt saved equal bytes, it is the same one.
        raise RaftgridError(
            f"failed to save checkpoint {name!r}: "
            f"other processes changed it {CHECKPOINT_ATTEMPTS_MAX} times"
        )

    def _set_newest(self, name: str, text: bytes, revision: int) -> bool:
        try:
            return self._keys.compare_and_set(self._key(name), text, revision)[0]
        except WriteRefused:
            # A trainer runs on after the last round has ended its job. This key is deleted with its
            # task.
            return self._keys.without_job().compare_and_set(self._key(name), text, revision)[0]

    def _put(self, name: str, version: int, pack: Pack) -> Tuple[int, bytes, str]:
        """Stores the file as the first free version. Returns the version, the file and the
        artifact.

        An attempt that lost its lease, or an earlier job of any group with this name, may have left
        some versions.
        """
        stride = 1
        while True:
            while artifacts.is_taken(self._client, self._artifact(name, version)):
                version = version + stride
                stride = 2 * stride
            data = pack(version)
            try:
                return (
                    version,
                    data,
                    artifacts.put(self._client, self._artifact(name, version), data, KIND),
                )
            except artifacts.NameTaken:
                version += 1

    def _delete(self, ids: List[str]) -> None:
        for artifact in ids:
            try:
                artifacts.delete(self._client, artifact)
            except RaftgridError:
                return  # the next save tries again

    def load(self, name: str, version: Optional[int]) -> Optional[bytes]:
        try:
            if version is not None:
                return artifacts.get(self._client, self._artifact(name, version))
            _, newest = self._newest(name)
            if not newest["version"]:
                return None
            # The replica with the artifact may lag behind the one with the key.
            deadline = time.monotonic() + CALL_TIMEOUT_S
            digest = bytes.fromhex(newest["sha256"])
            while (
                data := artifacts.get(self._client, newest["artifact"], digest)
            ) is None and time.monotonic() < deadline:
                time.sleep(RETRY_FIRST_S)
        except grpc.RpcError as error:
            raise RaftgridError(
                f"failed to load the checkpoint: {error.code().name}: {error.details()}"
            ) from error
        if data is None:
            raise RaftgridError(
                f"artifact {newest['artifact']} of checkpoint {name!r}, "
                f"version {newest['version']}, was deleted"
            )
        return data
