"""Packs the user's own modules that a call needs, so that they travel with it.

A module is local if it is neither installed nor part of Python. A package travels as a whole.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import sys
import sysconfig
import threading
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from pathlib import Path
from typing import Any, NamedTuple

from ..client._packing import bundle_content, files_with_endings, to_tar
from ..errors import Refused
from ._arguments import Blob
from ._folder import Edits
from ._imports import imports_of_source

_CODE_ENDINGS = (".py", *EXTENSION_SUFFIXES)
_INSTALLED = {"site-packages", "dist-packages"}
_ON_EVERY_WORKER = {"__main__", __name__.partition(".")[0]}


class Modules(NamedTuple):
    """The local modules of a call."""

    blob: Blob | None
    """A tar file with those that travel."""
    identity: tuple[Any, ...]
    """It changes with any of them."""
    installed: frozenset[str]
    """The other top-level modules that the call or these import."""


class LocalModules:
    """Remembers what it has packed, until a file changes.

    in_folder: the files of `folder` that the runners have already.
    """

    def __init__(self, in_folder: frozenset[Path], folder: str) -> None:
        self._in_folder = in_folder
        self._folder = Path(folder)
        self._lock = threading.Lock()
        self._packed: dict[frozenset[str], _Packed] = {}

    def needed_by(self, names: frozenset[str]) -> Modules:
        """Returns the local ones among these top-level modules, and all local modules that they
        import. Raises Refused."""
        with self._lock:
            packed = self._packed.get(names)
            if packed is None or packed.is_outdated():
                self._packed.pop(names, None)
                packed = self._pack(names)
                self._packed[names] = packed
            return packed.modules

    def _pack(self, names: frozenset[str]) -> _Packed:
        entries: dict[str, Path] = {}
        compiled: list[Path] = []
        origins = {}
        seen: set[str] = set()
        unseen = set(names) - _ON_EVERY_WORKER
        while unseen:
            name = unseen.pop()
            seen.add(name)
            roots = _local_paths(name)
            if roots or _find_spec(name) is None:
                origins[name] = _origin(name)
            for root in roots:
                code = [root] if root.is_file() else files_with_endings(root, _CODE_ENDINGS)
                if any(path.suffix != ".py" for path in code):
                    compiled += code  # it needs an installation for the worker's platform
                    continue
                unseen |= _imports_of(code) - seen
                if code and not self._is_in_folder(root, code):
                    entries.update(_entries_of(name, root, code))
        edits = Edits(entries.values())
        blob = Blob.of(memoryview(to_tar(entries))) if entries else None
        times = [path.stat().st_mtime_ns for path in sorted(compiled)]
        installed = frozenset(seen - set(origins) - _ON_EVERY_WORKER)
        return _Packed(Modules(blob, (blob and blob.name, *times), installed), edits, origins)

    def _is_in_folder(self, root: Path, code: list[Path]) -> bool:
        parent = root.parent.resolve()
        paths = (parent / path.relative_to(root.parent) for path in code)
        return parent == self._folder and all(path in self._in_folder for path in paths)


class _Packed(NamedTuple):
    modules: Modules
    edits: Edits
    origins: dict[str, str | None]
    """Of the modules that are local or missing."""

    def is_outdated(self) -> bool:
        has_moved = any(_origin(name) != origin for name, origin in self.origins.items())
        return has_moved or bool(self.edits.take())


def _origin(name: str) -> str | None:
    spec = _find_spec(name)
    return None if spec is None else spec.origin or ""


def _local_paths(name: str) -> list[Path]:
    """Returns the file of a module, or the folders of a package."""
    spec = _find_spec(name)
    if spec is None or name in _ON_EVERY_WORKER:
        return []
    if spec.submodule_search_locations is not None:
        paths = [Path(it) for it in spec.submodule_search_locations if Path(it).is_dir()]
    else:
        paths = [Path(spec.origin)] if spec.origin and spec.origin.endswith(".py") else []
    return [path.absolute() for path in paths if not _is_installed(path) and path.exists()]


def _find_spec(name: str) -> ModuleSpec | None:
    """It imports nothing."""
    try:
        return importlib.util.find_spec(name)
    except (ImportError, ValueError):
        return None


def _is_installed(path: Path) -> bool:
    return bool(_INSTALLED & set(path.parts)) or _standard_library() in path.resolve().parents


@functools.cache
def _standard_library() -> Path:
    return Path(sysconfig.get_path("stdlib", vars={"installed_base": sys.base_prefix})).resolve()


def _entries_of(name: str, root: Path, code: list[Path]) -> dict[str, Path]:
    """Returns the files and folders of a module, by their paths on a worker."""
    if root.is_file():
        return {f"{name}.py": root}
    entries = {path.relative_to(root).as_posix(): path for path in code}
    # A folder without this file may have much else than code.
    if (root / "__init__.py").exists():
        try:
            entries.update(bundle_content(root).entries)
        except Refused as error:
            raise Refused(f"the call needs the package {name}, but {error}") from None
    return {name: root, **{f"{name}/{inside}": path for inside, path in entries.items()}}


def _imports_of(code: list[Path]) -> set[str]:
    names: set[str] = set()
    for path in code:
        # The worker reports such a file if the call imports it.
        with contextlib.suppress(OSError, SyntaxError, ValueError):
            names |= imports_of_source(path.read_bytes())
    return names
