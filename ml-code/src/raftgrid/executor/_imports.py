"""Finds the names of the modules that code imports. Each name is that of a top-level module."""

from __future__ import annotations

import ast
import functools
import linecache
import threading
from types import CodeType

_CACHED_FUNCTIONS_MAX = 4_096
_CACHED_FILES_MAX = 64
_parsing = threading.Lock()
"""In Python 3.11 and 3.12, `ast.parse` can fail if two threads are in it."""


def imports_of_source(source: str | bytes) -> set[str]:
    """Leaves out relative imports. Raises SyntaxError and ValueError."""
    names = []
    with _parsing:
        tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.append(node.module)
    return {name.partition(".")[0] for name in names}


@functools.lru_cache(_CACHED_FUNCTIONS_MAX)
def imports_of_code(code: CodeType) -> frozenset[str]:
    """Returns the names in a function that its file imports. Without the file, all names count."""
    names = frozenset(name.partition(".")[0] for name in code.co_names)
    # The whole file counts, because an edit may have moved the function.
    source = "".join(linecache.getlines(code.co_filename))
    try:
        return names & _cached_imports_of_source(source) if source else names
    except (SyntaxError, ValueError):
        return names


_cached_imports_of_source = functools.lru_cache(_CACHED_FILES_MAX)(imports_of_source)
