"""What the runners of a pool have in common."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Dict, Mapping, NamedTuple

from ..client._job_file import plain
from ._fingerprint import code_fingerprint, fingerprint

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
    code: str
    """The fingerprint of the folder's code. Empty if the results aren't kept."""
    python: str
    environment: str = ""
    """The fingerprint of the variables and packages that `task` names."""

    def with_options(self, options: Mapping[str, Any]) -> PoolSpec:
        """Replaces keys of `task`. Raises ValueError for one that an executor doesn't support."""
        for key, hint in _UNSUPPORTED.items():
            if key in options:
                raise ValueError(f"an executor has no `{key}`: {hint}")
        task = {**self.task, **plain(options)}
        for key in "require", "secrets":
            if isinstance(task.get(key), str):
                task[key] = [task[key]]
        return self._replace(task=task, environment=_environment_fingerprint(task))

    def has_changed_files(self) -> bool:
        """Returns whether a new runner would get other code or packages than the fingerprints
        say."""
        has_other_code = bool(self.code) and self.code != code_fingerprint(self.folder)
        return has_other_code or self.environment != _environment_fingerprint(self.task)


def _environment_fingerprint(task: Mapping[str, Any]) -> str:
    values = {key: task.get(key) for key in _ENVIRONMENT_KEYS}
    if isinstance(values["env"], dict):
        values["env"] = sorted(values["env"].items())
    if isinstance(values["requirements"], str) and os.path.isfile(values["requirements"]):
        values["requirements"] = Path(values["requirements"]).read_bytes()
    return fingerprint(repr(values))
