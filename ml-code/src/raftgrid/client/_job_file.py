"""Writes a dict as the text of a job file. Only gridctl knows its keys."""

from __future__ import annotations

import os
from typing import Any, Mapping

import tomli_w

from ..errors import Refused


def to_toml(job: Mapping[str, Any]) -> str:
    """Raises Refused if TOML has no form for a value."""
    return tomli_w.dumps(plain(job))


def to_setting(key: str, value: Any) -> str:
    """Returns the flag of gridctl that sets a key, such as `train.rounds`."""
    return f"--set={key}={_inline(plain(value, key))}"


def plain(value: Any, key: str = "") -> Any:
    """Converts paths, tuples, ranges and the values of NumPy. Raises Refused for other types."""
    if isinstance(value, os.PathLike):
        # An input is a path only if it begins with `/` or `./`.
        return os.path.abspath(value)
    if hasattr(value, "tolist"):
        return plain(value.tolist(), key)
    if isinstance(value, Mapping):
        return {str(name): plain(it, f"{key}.{name}".lstrip(".")) for name, it in value.items()}
    if isinstance(value, (list, tuple, range)):
        return [plain(it, key) for it in value]
    if isinstance(value, (str, int, float)):
        return value
    raise Refused(
        f"{key} is {value!r}; try: a number, a text, a list or a dict, or leave the key out"
    )


def _inline(value: Any) -> str:
    if isinstance(value, dict):
        return (
            "{" + ", ".join(f"{_inline(name)} = {_inline(it)}" for name, it in value.items()) + "}"
        )
    if isinstance(value, list):
        return "[" + ", ".join(map(_inline, value)) + "]"
    return tomli_w.dumps({"v": value}).partition("=")[2].strip()
