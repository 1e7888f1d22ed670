"""Finds the versions of the installed packages that a call uses."""

from __future__ import annotations

import functools
import hashlib
import importlib.metadata
import importlib.util
import re
from collections.abc import Iterable
from pathlib import Path

_INSTALLED = {"site-packages", "dist-packages"}


@functools.lru_cache(maxsize=256)
def versions(modules: frozenset[str]) -> tuple[str, ...]:
    """Describes the packages of these top-level modules, and all that they require. A running
    process keeps the modules that it has imported, so the answer is cached."""
    files = {name: path for name in modules if (path := _installed_file(name))}
    if not files:
        return ()
    found = _with_requirements(_distributions(files))
    # A module may have been copied there without a version.
    for name, path in files.items():
        content = path.read_bytes() if path.is_file() else b""
        found.add(f"{name} {hashlib.sha256(content).hexdigest()}")
    return tuple(sorted(found))


def _installed_file(module: str) -> Path | None:
    spec = importlib.util.find_spec(module)
    locations = [spec.origin, *(spec.submodule_search_locations or ())] if spec else []
    paths = [Path(each) for each in locations if each]
    return next((path for path in paths if _INSTALLED & set(path.parts)), None)


def _distributions(modules: Iterable[str]) -> set[str]:
    by_module = importlib.metadata.packages_distributions()
    return {name for module in modules for name in by_module.get(module, ())}


def _with_requirements(names: set[str]) -> set[str]:
    """Returns `NAME==VERSION` for each."""
    found = set()
    unseen = list(names)
    while unseen:
        try:
            distribution = importlib.metadata.distribution(unseen.pop())
        except importlib.metadata.PackageNotFoundError:  # it is for another platform
            continue
        pinned = f"{distribution.metadata['Name']}=={distribution.version}"
        if pinned not in found:
            found.add(pinned)
            required = [
                each
                for each in distribution.requires or ()
                if "extra" not in each.partition(";")[2]
            ]
            unseen += [re.split(r"[^\w.-]", each)[0] for each in required]
    return found
