"""The checks of a script's files. Each raises ScriptRefused with the line to change."""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

from ..errors import ScriptRefused
from . import hooks, lost_variables, own_resume, schedulers, syntax

_PACKAGE = Path(__file__).parents[1]


def check_loops() -> None:
    """Refuses the script if a crash would change the result of a loop."""
    classes = _classes()
    for name, tree in _files():
        if loop := own_resume.find(tree):
            raise ScriptRefused(
                f"{name}, line {loop.lineno}: after a crash, this loop skips the finished epochs, "
                "and run.batches would skip them again: loop over run.epochs(count), and remove "
                "the script's own resume"
            )
        if found := lost_variables.find(tree, classes):
            raise _refusal(name, found)


def check_hooks(objects: Iterable[object]) -> None:
    """Refuses the script if a crash would change what the hooks of a callback or a module do."""
    imported = _classes()
    trees = {path: ast.parse(source) for path, source in _sources()}
    for each in objects:
        for path, tree in trees.items():
            own = hooks.of_object(_classes_of(each, path, tree))
            if own.repeated and (found := lost_variables.find_in_hooks(tree, own, imported)):
                raise _refusal(path.name, found)


def _classes_of(instance: object, path: Path, tree: ast.Module) -> list[ast.ClassDef]:
    """Returns the classes of an object that this file defines, the bases first."""
    defined = {it.name: it for it in ast.walk(tree) if isinstance(it, ast.ClassDef)}
    return [
        defined[each.__name__]
        for each in reversed(type(instance).__mro__)
        if each.__name__ in defined and _file_of(each.__module__) == path
    ]


def _file_of(module: str) -> Path:
    return Path(getattr(sys.modules.get(module), "__file__", None) or "")


def _refusal(file: str, found: lost_variables.Finding) -> ScriptRefused:
    lost = found.variable
    return ScriptRefused(
        f"{file}, line {lost.line}: a crash would reset `{lost.name}`, and line {found.line} "
        f"depends on it: {lost.cure}"
    )


def check_has_no_scheduler(is_optimizer_marked: bool) -> None:
    """Call it if the script has declared none.

    is_optimizer_marked: it has the key that schedulers add.
    """
    for name, tree in _files():
        found = schedulers.find(tree)
        if found and (is_optimizer_marked or syntax.last_name(found) == schedulers.PLATEAU):
            raise ScriptRefused(
                f"{name}, line {found.lineno}: a crash would reset this scheduler: write "
                "Run(model, optimizer, scheduler), or run.declare(scheduler=scheduler)"
            )


@cache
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


def _files() -> Iterator[tuple[str, ast.Module]]:
    """Yields those with a loop of ours."""
    for path, source in _sources():
        if any(f".{method}(".encode() in source for method in syntax.LOOPS):
            yield path.name, ast.parse(source)


def _classes() -> list[ast.ClassDef]:
    """A helper for early stopping often has a file of its own."""
    trees = [ast.parse(source) for _, source in _sources() if b"class " in source]
    return [it for tree in trees for it in tree.body if isinstance(it, ast.ClassDef)]


def _sources() -> Iterator[tuple[Path, bytes]]:
    """Yields the script, and the modules that it has imported from its folder."""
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
            yield path, path.read_bytes()


def _is_plain(module: object) -> bool:
    """A lazy module would import itself if it was read."""
    return type(module) is type(sys)
