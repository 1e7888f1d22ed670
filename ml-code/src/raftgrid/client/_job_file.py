"""Lets a replica read a job file. Only its code knows the keys."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePath
from typing import Any, NamedTuple

import tomli_w

from .._common.limits import PROJECT_FILE_BYTES_MAX
from .._generated import job_pb2
from ..errors import Refused
from ._connection import JOBS, Connection

_PROJECT_FILES = ("pyproject.toml", "uv.lock")
"""A replica gets the text of no other file that it asks for."""
_OTHER_PACKAGE_FILES = ("requirements.txt", "environment.yml", "environment.yaml", "Pipfile")
"""It only learns that these exist."""


class JobFile(NamedTuple):
    """A job before its files are uploaded."""

    spec: job_pb2.JobSpec
    folder: Path | None
    """The folder that the tasks get."""
    needed: list[Path]
    """Files of the folder that travel even if they are ignored."""
    inputs: list[Path]


def read_file(connection: Connection, path: Path, settings: Mapping[str, Any]) -> JobFile:
    """`settings` replace keys, such as `train.rounds`. Raises Refused."""
    try:
        text = path.read_text(encoding="utf-8-sig")
        return _read(connection, text, path.parent.resolve(), settings)
    except (OSError, UnicodeDecodeError) as error:
        raise Refused(f"failed to read job file {path}: {error}; try: TOML in UTF-8") from None
    except Refused as error:
        raise Refused(f"{path}: {error}") from None


def read_dict(
    connection: Connection, job: Mapping[str, Any], settings: Mapping[str, Any] | None = None
) -> JobFile:
    """Like `read_file`. Relative paths begin at the current folder."""
    return _read(connection, tomli_w.dumps(plain(job)), Path.cwd(), settings or {})


def _read(connection: Connection, text: str, folder: Path, settings: Mapping[str, Any]) -> JobFile:
    request = job_pb2.ReadJobFileRequest(
        text=text,
        folder=to_wire(folder),
        settings=[f"{key}={_inline(plain(value, key))}" for key, value in settings.items()],
    )
    while True:
        response = connection.call(JOBS, "ReadFile", request)
        found = _project_files(response.missing)
        if not found:
            break
        for path, content in found.items():
            request.files.add(key=path, value=content)
    if response.mistake:
        raise Refused(response.mistake)
    if response.has_schedule:
        raise Refused("the job has a section [schedule]; try: gridctl job submit")
    return JobFile(
        response.spec,
        from_wire(response.folder) if response.folder else None,
        list(map(from_wire, response.needed)),
        list(map(from_wire, response.inputs)),
    )


def _project_files(paths: Iterable[str]) -> dict[str, str]:
    """Returns the texts of those that exist. A huge one is sent empty, and so isn't checked."""
    texts = {}
    for wire_path in paths:
        path = from_wire(wire_path)
        if path.name in _PROJECT_FILES + _OTHER_PACKAGE_FILES and path.is_file():
            is_sent = path.name in _PROJECT_FILES and path.stat().st_size <= PROJECT_FILE_BYTES_MAX
            texts[wire_path] = path.read_text("utf-8-sig", "replace") if is_sent else ""
    return texts


def to_wire(path: PurePath) -> str:
    """Writes an absolute path as a replica reads it. `C:\\a` becomes `/C:/a`."""
    text = path.as_posix()
    return text if text.startswith("/") else f"/{text}"


def from_wire(text: str) -> Path:
    """Reverses `to_wire`."""
    has_drive = os.name == "nt" and re.match("/[A-Za-z]:", text)
    return Path(text[1:] if has_drive else text)


def plain(value: Any, key: str = "") -> Any:
    """Converts paths, tuples, ranges and the values of NumPy. Raises Refused for other types."""
    if isinstance(value, os.PathLike):
        # An input is a path only if it begins with `/` or `./`.
        path = Path(os.path.abspath(value))
        return to_wire(path.parent.resolve() / path.name)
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
