"""A rule for all Python code of the repository that ruff can't check."""

import ast
import os
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
FOLDERS = ["benches", "bins", "crates", "ml-code", "scripts"]
GENERATED = {"_generated", "build", "site-packages", "target"}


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
