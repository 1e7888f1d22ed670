"""What a file defines and declares, whatever the order of its statements."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterable

from . import syntax

_DECLARING = ("Run", "declare")
_OTHER_COMPARISONS = (ast.Is, ast.IsNot, ast.In, ast.NotIn, ast.Eq, ast.NotEq)


class Definitions:
    """imported: the classes of the script's other files."""

    def __init__(self, tree: ast.Module, imported: Iterable[ast.ClassDef] = ()) -> None:
        nodes = list(ast.walk(tree))
        classes = [it for it in nodes if isinstance(it, ast.ClassDef)]
        self.classes = {it.name: it for it in [*imported, *classes]}
        methods = {each for it in classes for each in it.body}
        functions = [it for it in nodes if isinstance(it, ast.FunctionDef)]
        self.all_functions = functions
        self._functions = {it.name: it for it in functions if it not in methods}
        self._methods = {f"self.{it.name}": it for it in functions if it in methods}
        self.restored: set[str] = set()
        """Variables that a new process gets back, or makes again when it needs them."""
        self.shared_with_state: set[str] = set()
        """`run.state` has the same objects, so a restore fills them."""
        self._loops: dict[str, ast.expr] = {}
        """Variables such as a progress bar around `run.batches`."""
        self._has_loop: dict[ast.AST, bool] = {}
        self._keys = Counter(key for it in nodes if (key := _key(it)))
        self._ordered = {name for it in nodes if _is_ordering(it) for name in syntax.paths(it)}
        for node in nodes:
            self._note(node)

    def _note(self, node: ast.AST) -> None:
        if isinstance(node, ast.Call) and syntax.last_name(node) in _DECLARING:
            self.restored.update(syntax.paths(node))
        elif isinstance(node, ast.Call) and syntax.reads_state(node.func):
            if syntax.last_name(node) in ("update", "setdefault"):
                self.shared_with_state.update(syntax.paths(node))
        elif isinstance(node, ast.Assign):
            self._note_assignment(node)
        elif isinstance(node, ast.withitem) and node.optional_vars is not None:
            self._note_loop(node.optional_vars, node.context_expr)
        elif isinstance(node, ast.If) and (cache := _cache(node.test)):
            # `if best is None` begins a comparison, and `if mean is None` a sum.
            is_carried = cache in self._ordered or cache in _stored_in(node.orelse)
            if not is_carried:
                self.restored.add(cache)

    def _note_assignment(self, node: ast.Assign) -> None:
        names = {name for target in node.targets for name in syntax.paths(target)}
        if syntax.reads_state(node.value):
            keys = list(filter(None, map(_key, ast.walk(node.value))))
            is_never_written = bool(keys) and self._keys[keys[0]] == 1
            (self.shared_with_state if is_never_written else self.restored).update(names)
        if any(map(syntax.reads_state, node.targets)):
            self.shared_with_state.update(names, filter(None, [syntax.path(node.value)]))
        self._note_loop(node.targets[0], node.value)

    def _note_loop(self, target: ast.expr, value: ast.expr) -> None:
        if syntax.calls(value, *syntax.LOOPS) and (name := syntax.path(target)):
            self._loops[name] = value

    def function(self, call: ast.Call) -> ast.FunctionDef | None:
        callee = syntax.callee(call)
        return self._functions.get(callee) or self._methods.get(callee)

    def loop_method(self, loop: ast.stmt) -> str | None:
        """Returns the method of `syntax.LOOPS` that a loop iterates over."""
        if not isinstance(loop, ast.For):
            return None
        sources = [loop.iter, *filter(None, map(self._loops.get, syntax.paths(loop.iter)))]
        found = (name for name in syntax.LOOPS for it in sources if syntax.calls(it, name))
        return next(found, None)

    def has_loop(self, node: ast.AST) -> bool:
        """Returns whether the node runs a loop of ours, perhaps in a function."""
        if node not in self._has_loop:
            self._has_loop[node] = False  # it may call itself
            inner = list(ast.walk(node))
            called = [self.function(it) for it in inner if isinstance(it, ast.Call)]
            has_own = any(self.loop_method(it) for it in inner if isinstance(it, ast.For))
            self._has_loop[node] = has_own or any(map(self.has_loop, filter(None, called)))
        return self._has_loop[node]


def _cache(test: ast.expr) -> str | None:
    """Returns the variable of `if x is None`, or of `if key not in x`."""
    if not isinstance(test, ast.Compare):
        return None
    if isinstance(test.ops[0], ast.NotIn):
        return syntax.path(test.comparators[0])
    return syntax.path(test.left) if isinstance(test.ops[0], ast.Is) else None


def _key(node: ast.AST) -> str | None:
    """Returns a word that may name an item of a state."""
    if isinstance(node, ast.keyword):
        return node.arg
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else None


def _is_ordering(node: ast.AST) -> bool:
    """Returns whether it compares plain variables, as in `accuracy > best`."""
    if not isinstance(node, ast.Compare) or isinstance(node.ops[0], _OTHER_COMPARISONS):
        return False
    return not any(isinstance(it, ast.Call) for it in ast.walk(node))


def _stored_in(statements: list[ast.stmt]) -> set[str | None]:
    return {syntax.path(it) for each in statements for it in ast.walk(each) if _is_stored(it)}


def changes_itself(definition: ast.ClassDef, method: str) -> bool:
    """Returns whether a method assigns an attribute of its object."""
    bodies = [it for it in definition.body if getattr(it, "name", "") == method]
    stores = [it for body in bodies for it in ast.walk(body) if _is_stored(it)]
    return any((syntax.path(it) or "").startswith("self.") for it in stores)


def _is_stored(node: ast.AST) -> bool:
    return isinstance(getattr(node, "ctx", None), ast.Store)


def local_names(function: ast.FunctionDef) -> set[str]:
    nodes = list(ast.walk(function))
    stored = {it.id for it in nodes if isinstance(it, ast.Name) and _is_stored(it)}
    parameters = {it.arg for it in nodes if isinstance(it, ast.arg)}
    outer = {
        name for it in nodes if isinstance(it, (ast.Global, ast.Nonlocal)) for name in it.names
    }
    return (stored | parameters) - outer - {"self"}
