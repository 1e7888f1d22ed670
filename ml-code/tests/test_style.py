"""Rules for the Python code of the repository that ruff can't check."""

import ast
import os
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ["benches", "bins", "crates", "ml-code", "scripts"]
GENERATED = {"_generated", "build", "site-packages", "target"}
PACKAGE = ROOT / "ml-code/src/raftgrid"
BANNED_MODULES = {"ctypes", "dis", "gc"}
FRAMES = re.compile(
    r"(tb|gi|cr|ag)_frame|f_(back|locals|globals|code|lasti)|currentframe|get(inner|outer)frames"
    r"|walk_(stack|tb)|set(trace|profile)"
)
PRIVATE_NAME = re.compile(r"(?<!\w)_[a-z]\w*")
DOCUMENTED_NAMES = {"_asdict", "_fields", "_make", "_replace", "_exit", "_timestamp"}
"""Of named tuples, of `os`, and a key of Weights & Biases."""


def source_files():
    for top in FOLDERS:
        for folder, subfolders, files in os.walk(ROOT / top):
            subfolders[:] = set(subfolders) - GENERATED
            yield from (Path(folder, name) for name in files if name.endswith(".py"))


def joins_assignments(node):
    """Returns whether a node is `a = b = x`, or `a, b = x, y` without being a swap."""
    if not isinstance(node, ast.Assign):
        return False
    if len(node.targets) > 1:
        return True
    target = node.targets[0]
    if not isinstance(target, ast.Tuple) or not isinstance(node.value, ast.Tuple):
        return False
    is_swap = sorted(map(ast.unparse, target.elts)) == sorted(map(ast.unparse, node.value.elts))
    return not is_swap


@pytest.mark.parametrize(
    "code, expected",
    [("a, b = x, y", True), ("a = b = x", True), ("a, b = b, a", False), ("a, b = pair", False)],
)
def test_joined_assignments_are_recognized(code, expected):
    assert joins_assignments(ast.parse(code).body[0]) == expected


def test_a_statement_binds_one_name_unless_it_takes_a_tuple_apart():
    paths = sorted(source_files())
    assert Path(__file__).resolve() in paths
    places = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in paths
        for node in ast.walk(ast.parse(path.read_bytes()))
        if joins_assignments(node)
    ]
    assert places == [], "write one assignment in each statement"


def defined_names(tree):
    """Yields the names that a module gives to its functions, classes, variables and attributes."""
    for node in ast.walk(tree):
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            yield node.name
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            yield node.id
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            if ast.unparse(node.value) == "self":
                yield node.attr


def used_names(node):
    """Returns the names that a node takes from another object or library. A string without spaces
    counts, because `getattr`, `vars` and `import_module` take names as strings."""
    if isinstance(node, ast.Attribute):
        return [node.attr]
    if isinstance(node, ast.Import):
        return [part for alias in node.names for part in alias.name.split(".")]
    if isinstance(node, ast.ImportFrom) and node.level == 0:
        return [*node.module.split("."), *(alias.name for alias in node.names)]
    if isinstance(node, ast.Constant) and isinstance(node.value, str) and " " not in node.value:
        return node.value.split(".")
    return []


def internals(tree, inherited=frozenset(), modules=frozenset()):
    """Yields the line and the name of each use of the internals of Python or of a library.

    inherited: the names that a class may have from another module of the package.
    """
    allowed = DOCUMENTED_NAMES | modules | set(defined_names(tree))
    for node in ast.walk(tree):
        owner = ast.unparse(node.value) if isinstance(node, ast.Attribute) else ""
        for name in used_names(node):
            is_inherited = owner in ("self", "super()") and name in inherited
            is_foreign = PRIVATE_NAME.fullmatch(name) and name not in allowed and not is_inherited
            if is_foreign or name in BANNED_MODULES or FRAMES.fullmatch(name):
                yield node.lineno, name


@pytest.mark.parametrize(
    "code",
    [
        "import ctypes",
        "from gc import get_objects",
        "importlib.import_module('dis')",
        "sys._getframe()",
        "error.__traceback__.tb_frame",
        "tensor._version  # noqa: SLF001",
        "self._save_checkpoint()",
        "Reducer._rebuild_buckets = None",
        "getattr(study, '_storage', None)",
        "vars(metadata)['_message_id']",
        "from torch._dynamo import config",
        "from torch.utils import _pytree",
    ],
)
def test_internals_are_recognized(code):
    assert list(internals(ast.parse(code), inherited={"_version"}))


def test_the_package_uses_only_public_interfaces():
    paths = [path for path in source_files() if path.is_relative_to(PACKAGE)]
    trees = {path: ast.parse(path.read_bytes()) for path in paths}
    assert PACKAGE / "job.py" in trees
    modules = {path.stem for path in PACKAGE.rglob("*")}
    inherited = set().union(*map(defined_names, trees.values()))
    places = [
        f"{path.relative_to(ROOT)}:{line}: {name}"
        for path, tree in sorted(trees.items())
        for line, name in internals(tree, inherited, modules)
    ]
    assert places == [], "use a public interface (decision 0071)"
