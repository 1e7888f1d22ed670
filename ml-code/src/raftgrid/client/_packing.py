"""Packs folders into tar files. `crates/tools/commands/src/packing` does the same for `gridctl`.

The bytes depend only on names, contents and the executable bit. Links are followed.
"""

from __future__ import annotations

import io
import os
import stat
import tarfile
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from .._generated import packing_rules as rules
from ..errors import Refused
from ._ignore_rules import IgnoreRules, OwnRules, Verdict

_LARGEST_NAMED = 3


@dataclass
class Content:
    """The part of a folder that travels."""

    entries: dict[str, Path] = field(default_factory=dict)
    """Files and folders, by their names in the tar file."""
    left_out: list[str] = field(default_factory=list)
    """The names of all other entries."""


def bundle_content(
    folder: Path, needed: Sequence[Path] = (), inputs: Sequence[Path] = ()
) -> Content:
    """Returns what the tasks of a job get: no generated or ignored files, credentials or `inputs`.
    The files `needed` are in the folder, and travel in any case. Raises Refused."""
    for file in needed:
        if not file.is_file():
            why = "is not a file" if file.exists() else "does not exist"
            raise Refused(
                f"{file} {why}; try: the path of a file; in a job file, relative to its folder"
            )
    walk = _BundleWalk(folder.resolve(), inputs)
    try:
        walk.run()
    except OSError as error:
        raise Refused(f"failed to read folder {folder}: {error}; try: check its path") from None
    for file in needed:
        walk.content.entries[Path(os.path.relpath(file, folder)).as_posix()] = file
    return walk.content


class _BundleWalk:
    def __init__(self, root: Path, inputs: Sequence[Path]) -> None:
        self._root = root
        self._inputs = {path.resolve() for path in inputs}
        self._own_rules = OwnRules(root)
        self._counts = Counter(folders=1)
        self._bytes_by_part: Counter[str] = Counter()
        self.content = Content()

    def run(self) -> None:
        self._visit(self._root, IgnoreRules.of(self._root), ())

    def _visit(self, folder: Path, ignore_rules: IgnoreRules, above: tuple[Path, ...]) -> None:
        """`above` has the real paths of the folders on the way, to which no link may return."""
        above = (*above, folder.resolve())
        for path in sorted(folder.iterdir()):
            name = path.relative_to(self._root).as_posix()
            if self._add(path, ignore_rules, above):
                self.content.entries[name] = path
                self._count(name, path)
            else:
                self.content.left_out.append(name)

    def _add(self, path: Path, ignore_rules: IgnoreRules, above: tuple[Path, ...]) -> bool:
        """Adds the content of a folder, and returns whether the path travels. An ignored folder
        only does if something in it does."""
        is_folder = os.path.isdir(path)
        verdict = ignore_rules.judge(path, is_folder)
        if not is_folder:
            return verdict is Verdict.TRAVELS and os.path.isfile(path) and not self._stays(path)
        is_open = ignore_rules.reach_into(path, verdict) and path.resolve() not in above
        if not is_open or self._stays(path):
            return False
        entries_before = len(self.content.entries)
        left_out_before = len(self.content.left_out)
        self._visit(path, ignore_rules.enter(path, verdict), above)
        if verdict is Verdict.TRAVELS or len(self.content.entries) > entries_before:
            return True
        del self.content.left_out[left_out_before:]
        return False

    def _stays(self, path: Path) -> bool:
        is_folder = path.is_dir()
        is_generated = path.name in rules.GENERATED_FOLDERS if is_folder else path.suffix == ".pyc"
        is_input = bool(self._inputs) and path.resolve() in self._inputs
        is_wanted = self._own_rules.ignores(path, is_folder) is False
        return is_generated or is_input or (not is_wanted and looks_like_credential(path))

    def _count(self, name: str, path: Path) -> None:
        """Raises Refused at the first entry that is too much. The rest may be a whole disk."""
        kind = "folders" if path.is_dir() else "files"
        size_bytes = path.stat().st_size if kind == "files" else 0
        self._counts.update({kind: 1, "bytes": size_bytes})
        self._bytes_by_part[name.partition("/")[0]] += size_bytes
        if self._counts["bytes"] > rules.BUNDLE_BYTES_MAX:
            limit = f"{rules.BUNDLE_BYTES_MAX >> 20} MiB"
        elif self._counts[kind] > rules.BUNDLE_FILES_MAX:
            limit = f"{rules.BUNDLE_FILES_MAX} {kind}"
        else:
            return
        largest = self._bytes_by_part.most_common(_LARGEST_NAMED)
        parts = ", ".join(f"{part} ({size >> 20} MiB)" for part, size in largest)
        raise Refused(
            f"folder {self._root} holds more than {limit}, and all of it would be uploaded; "
            f"the largest parts are {parts}; try: name them in {self._root / rules.IGNORE_FILE}, "
            "or as inputs, which may have any size"
        )


def files_with_endings(folder: Path, endings: tuple[str, ...]) -> list[Path]:
    """Returns such files below a folder, even if git ignores them. It leaves out those that are
    generated, or named in a `.raftgridignore`."""
    found = []
    rules_of = {folder: IgnoreRules.of(folder, uses_git=False)}
    for parent, folders, files in os.walk(folder):
        here = Path(parent)
        ours = rules_of.pop(here)
        for path in (here / name for name in folders if name not in rules.GENERATED_FOLDERS):
            verdict = ours.judge(path, True)
            if ours.reach_into(path, verdict):
                rules_of[path] = ours.enter(path, verdict)
        folders[:] = [name for name in folders if here / name in rules_of]
        paths = [here / name for name in files if name.endswith(endings)]
        found += [it for it in paths if it.is_file() and ours.judge(it, False) is Verdict.TRAVELS]
    return found


def data_content(folder: Path) -> Content:
    """Returns a folder of data, with all but its credentials. Raises OSError."""
    root = folder.resolve()
    content = Content()
    unvisited = [(root.name or "root", root)]
    while unvisited:
        name, path = unvisited.pop()
        if path != root and looks_like_credential(path):
            content.left_out.append(name)
            continue
        content.entries[name] = path
        if stat.S_ISDIR(path.stat().st_mode):
            unvisited += [(f"{name}/{entry.name}", entry) for entry in path.iterdir()]
    return content


def looks_like_credential(path: Path) -> bool:
    """Judges a file or folder by its name, and a small file also by its content."""
    name = path.name
    # A package can have such a name, and code can mention keys.
    is_code = name.endswith(".py") or os.path.exists(path / "__init__.py")
    if is_code or name.endswith(tuple(rules.TEMPLATE_ENDINGS)):
        return False
    if name in rules.CREDENTIAL_NAMES or name.startswith(".env."):
        return True
    return name.endswith(tuple(rules.CREDENTIAL_ENDINGS)) or _contains_key(path)


def _contains_key(path: Path) -> bool:
    try:
        is_small = path.is_file() and path.stat().st_size <= rules.CREDENTIAL_BYTES_MAX
        text = path.read_text(encoding="utf-8") if is_small else ""
    except (OSError, UnicodeDecodeError):
        return False
    return any(part in text for part in rules.CREDENTIAL_CONTENTS)


def to_tar(entries: Mapping[str, Path]) -> bytes:
    """Like `write_tar`, in memory. Raises Refused."""
    target = io.BytesIO()
    try:
        write_tar(entries, target)
    except OSError as error:
        raise Refused(f"failed to pack a folder: {error}; try: make its files readable") from None
    return target.getvalue()


def write_tar(entries: Mapping[str, Path], target: IO[bytes]) -> None:
    """Writes files and folders under their names. Raises OSError."""
    with tarfile.open(fileobj=target, mode="w|", format=tarfile.GNU_FORMAT) as tar:
        for name in _in_tree_order(entries):
            status = entries[name].stat()
            header = tarfile.TarInfo(name)
            if stat.S_ISDIR(status.st_mode):
                header.type = tarfile.DIRTYPE
                header.mode = 0o755
                tar.addfile(header)
            elif stat.S_ISREG(status.st_mode):
                header.size = status.st_size
                header.mode = 0o755 if status.st_mode & stat.S_IXUSR else 0o644
                with open(entries[name], "rb") as file:
                    tar.addfile(header, file)
            else:
                raise OSError(f"{entries[name]} is no file or folder")


def _in_tree_order(names: Iterable[str]) -> list[str]:
    return sorted(names, key=lambda name: name.split("/"))
