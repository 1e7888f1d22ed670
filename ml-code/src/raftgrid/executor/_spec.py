"""What the runners of a pool have in common."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from ..client._job_file import from_wire, plain
from ._fingerprint import fingerprint
from ._folder import Folders

_ENVIRONMENT_KEYS = ("env", "image", "requirements", "secrets")
"""These can change the result of a call. The other keys of [task] say where and when it runs."""
_UNSUPPORTED = {
    "run_timeout": "it would limit a runner, not a call; try: run_timeout_s=SECONDS",
    "initializer": "try: a function with functools.cache, in a module of your own",
}


class PoolSpec(NamedTuple):
    task: dict[str, Any]
    """The section [task] of a job file."""
    folder: str
    files: str
    """The digest of the files that the runners get. Empty if they get none."""
    python: str
    environment: str = ""
    """The fingerprint of the variables and packages that `task` names."""

    def with_options(self, options: Mapping[str, Any], folders: Folders) -> PoolSpec:
        """Replaces keys of `task`. Raises ValueError for one that an executor doesn't support."""
        for key, hint in _UNSUPPORTED.items():
            if key in options:
                raise ValueError(f"an executor has no `{key}`: {hint}")
        if isinstance(options.get("requirements"), (str, os.PathLike)):
            options = {**options, "requirements": Path(options["requirements"])}
        task = {**self.task, **plain(options)}
        for key in "require", "secrets":
            if isinstance(task.get(key), str):
                task[key] = [task[key]]
        spec = self._replace(task=task, environment=_environment_fingerprint(task))
        return spec.with_newest_files(folders)

    def with_newest_files(self, folders: Folders) -> PoolSpec:
        folder, requirements = self.paths()
        return self._replace(files=folders.copy_of(folder, requirements).digest if folder else "")

    def paths(self) -> tuple[str, str]:
        """Returns the folder that travels, and the file of requirements. Either may be empty."""
        requirements = self.task.get("requirements")
        if isinstance(requirements, str):
            path = from_wire(requirements)
            return self.folder or str(path.parent), str(path)
        return self.folder, ""


def _environment_fingerprint(task: Mapping[str, Any]) -> str:
    values = {key: task.get(key) for key in _ENVIRONMENT_KEYS}
    if isinstance(values["env"], dict):
        values["env"] = sorted(values["env"].items())
    return fingerprint(repr(values))
