"""The checks of a script's files. Each raises ScriptRefused with the line to change."""

from __future__ import annotations

import ast
import sys
from functools import lru_cache
from pathlib import Path
from typing import Iterator, Tuple

from ..errors import ScriptRefused
from . import lost_variables, own_resume, syntax

_PACKAGE = Path(__file__).parents[1]


def check_loops() -> None:
    """Finds loops whose results would depend on a crash."""
    for name, tree in _files():
        if loop := own_resume.find(tree):
            raise ScriptRefused(
                f"{name}, line {loop.lineno}: after a crash, this loop skips the finished epochs, "
                "and run.batches would skip them again: loop over run.epochs(count), and remove "
                "the script's own resume"
            )
        if found := lost_variables.find(tree):
            lost = found.variable
            raise ScriptRefused(
                f"{name}, line {lost.line}: a crash would reset `{lost.name}`, and line "
                f"{found.line} depends on it: {lost.cure}"
            )


@lru_cache(maxsize=None)
def check_loads_are_kept() -> None:
    """Call it if `step.load` got a tree that it can't overwrite."""
    for name, tree in _files():
        for loop in ast.walk(tree):
            if isinstance(loop, ast.For) and syntax.calls(loop.iter, "rounds"):
                _check_loads(name, loop)


def _check_loads(file: str, loop: ast.For) -> None:
    load = f"{ast.unparse(loop.target)}.load"
    calls = [it for it in ast.walk(loop) if isinstance(it, ast.Call) and syntax.callee(it) == load]
    dropped = [it.value for it in ast.walk(loop) if isinstance(it, ast.Expr) and it.value in calls]
    if calls and len(dropped) == len(calls):
        raise ScriptRefused(
            f"{file}, line {calls[0].lineno}: {load} can't overwrite these arrays, so the script "
            f"would train an old model: write params = {load}(params)"
        )


def _files() -> Iterator[Tuple[str, ast.Module]]:
    """Yields the script, and the modules that it has imported from its folder, if they have a loop
    of ours."""
    script = getattr(sys.modules["__main__"], "__file__", None)
    if script is None:
        return
    folder = Path(script).resolve().parent
    names = [vars(each).get("__file__") for each in list(sys.modules.values()) if _is_plain(each)]
    for name in dict.fromkeys([script, *names]):
        path = Path(name) if isinstance(name, str) and name.endswith(".py") else None
        if path is None or "site-packages" in path.parts or path.is_relative_to(_PACKAGE):
            continue
        if path.resolve().is_relative_to(folder) and path.is_file():
            source = path.read_bytes()
            if any(f".{method}(".encode() in source for method in syntax.LOOPS):
                yield path.name, ast.parse(source)


def _is_plain(module: object) -> bool:
    """A lazy module would import itself if it was read."""
    return type(module) is type(sys)
