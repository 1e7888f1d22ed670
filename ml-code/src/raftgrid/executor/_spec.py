"""What the runners of a pool have in common."""

from __future__ import annotations

import os
from typing import Any, Dict, Mapping, NamedTuple, Tuple

from ..client._job_file import plain
from ..errors import Refused
from ._fingerprint import fingerprint
from ._folder import Folders

_ENVIRONMENT_KEYS = ("env", "image", "requirements", "secrets")
"""These can change the result of a call. The other keys of [task] say where and when it runs."""
_UNSUPPORTED = {
    "run_timeout": "it would limit a runner, not a call; try: signal.alarm() inside the function",
    "initializer": "try: a function with functools.cache, in a module of `folder`",
}


class PoolSpec(NamedTuple):
    task: Dict[str, Any]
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
        task = {**self.task, **plain(options)}
        for key in "require", "secrets":
            if isinstance(task.get(key), str):
                task[key] = [task[key]]
        if isinstance(task.get("requirements"), str):
            task["requirements"] = os.path.abspath(task["requirements"])
        spec = self._replace(task=task, environment=_environment_fingerprint(task))
        folder, requirements = spec.paths()
        return spec._replace(files=folders.copy_of(folder, requirements).digest if folder else "")

    def paths(self) -> Tuple[str, str]:
        """Returns the folder that travels, and the file of requirements. Either may be empty."""
        requirements = self.task.get("requirements")
        if isinstance(requirements, str):
            return self.folder or os.path.dirname(requirements), requirements
        return self.folder, ""

    def job_keys(self, folders: Folders) -> Dict[str, Any]:
        """Returns `task` and `folder` of the runners' job. Raises Refused if the files are gone."""
        task = dict(self.task)
        folder, requirements = self.paths()
        if not folder:
            return {"task": task}
        copy = folders.copy_of(folder, requirements)
        if copy.digest != self.files:
            raise Refused(f"the files of {folder} have changed; try: submit the call again")
        if requirements:
            task["requirements"] = str(copy.path / os.path.relpath(requirements, folder))
        return {"task": task, "folder": str(copy.path)}


def _environment_fingerprint(task: Mapping[str, Any]) -> str:
    values = {key: task.get(key) for key in _ENVIRONMENT_KEYS}
    if isinstance(values["env"], dict):
        values["env"] = sorted(values["env"].items())
    return fingerprint(repr(values))
