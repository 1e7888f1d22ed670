"""Lists the names that the user docs show and that the product has.

Each line is a kind and a name, such as `flag gridctl train --shards`. To freeze a release's names:

    python ml-code/tests/releases/documented_names.py > ml-code/tests/releases/RELEASE/names.txt

Commands, flags, settings and keys come from the reference, because tests of the programs fail if
its tables differ from them. All other names must also be in the source. Nothing is imported or
started, so the list doesn't depend on which frameworks are installed.
"""

import ast
import os
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

SETTINGS_PAGES = {"controld": "controld", "workerd": "workerd", "lighthouse": "workerd lighthouse"}
VARIABLE = re.compile(
    r"\b(?:(?:RAFTGRID|AWS|CUDA|MASTER|NOTIFY|OMP|TORCHFT|WORLD|XDG)_[A-Z_]+"
    r"|(?:LOCAL_|NODE_)?RANK|TMPDIR|(?:grpc|https?)_proxy)\b"
)
SWEEP_PREFIX = "RAFTGRID_PARAM_"
HIDDEN_MEMBERS = {"to_proto", "rule", "connection"}
"""The filters in mkdocs.yml."""
MADE_BY_THE_PACKAGE = "CallFuture Job JobHandle Keys LocalCluster Step TrainerRun".split()
"""Users get these objects from functions, so the parameters of their classes may change."""


class Checkout:
    """Reads the docs and the source. `replaced` has other texts for some relative paths."""

    def __init__(self, root=ROOT, replaced=None):
        self._root = root
        self._replaced = replaced or {}
        self._trees = {}

    def read(self, path):
        if path in self._replaced:
            return self._replaced[path]
        return (self._root / path).read_text(encoding="utf-8")

    def files(self, top, ending, without):
        """Yields the relative paths below `top`, except those in the folders `without`."""
        for folder, subfolders, names in os.walk(self._root / top):
            subfolders[:] = set(subfolders) - without
            place = Path(folder).relative_to(self._root).as_posix()
            yield from (f"{place}/{name}" for name in names if name.endswith(ending))

    def reference(self, page):
        return self.read(f"docs/reference/{page}.md")

    def user_pages(self):
        return [self.read(it) for it in ["README.md", *self.files("docs", ".md", {"internals"})]]

    def literals(self):
        """Returns the first word of each string in the programs and the package, without tests."""
        without = {"tests", "testing", "examples", "target"}
        tops = [("bins", ".rs"), ("crates", ".rs"), ("ml-code/src", ".py")]
        paths = [path for top, ending in tops for path in self.files(top, ending, without)]
        texts = (self.read(path) for path in paths if not path.endswith("tests.rs"))
        code = "\n".join(text.partition("#[cfg(test)]\nmod tests {")[0] for text in texts)
        return set(re.findall(r'"([\w.]*\w)', code))

    def module_path(self, module):
        """Returns the file of a module of the package, or None."""
        stem = "ml-code/src/" + module.replace(".", "/")
        paths = [f"{stem}.py", f"{stem}/__init__.py"]
        return next((path for path in paths if (self._root / path).is_file()), None)

    def module(self, module):
        """Returns the syntax tree of a module of the package, or None."""
        if module not in self._trees:
            path = self.module_path(module)
            self._trees[module] = path and ast.parse(self.read(path))
        return self._trees[module]


def documented_names(checkout):
    """Returns the set of all lines."""
    pages = checkout.user_pages()
    literals = checkout.literals()
    settings = set(_settings(checkout, literals))
    return {
        *settings,
        *_gridctl(checkout),
        *_job_files(checkout),
        *_variables(pages, literals, settings),
        *_metrics(checkout, literals),
        *_python_commands(checkout, pages),
        *_python_api(checkout),
    }


# The reference of the programs


def _rows(text):
    """Yields the cells of each row that begins with code."""
    for line in text.splitlines():
        if line.startswith("| `"):
            yield [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]


def _generated_rows(page):
    """Yields the name of a generated part, and the cells of a row in it."""
    parts = re.findall(r"<!-- generated: (.+?) -->(.*?)<!-- end of generated -->", page, re.S)
    return ((name, cells) for name, text in parts for cells in _rows(text))


def _flags(command, cells):
    flags = re.findall(r"(?<=[` ])--?[a-z][\w-]*", cells[0])
    yield from (f"flag {command} {flag}" for flag in flags)
    choices = re.search(r"\((`[^()]+`)\)$", cells[-1])
    for choice in re.findall(r"`(.+?)`", choices[1]) if choices else []:
        yield f"choice {command} {flags[-1]} {choice}"


def _gridctl(checkout):
    for noun, cells in _generated_rows(checkout.reference("gridctl")):
        command = "gridctl" if noun == "global flags" else f"gridctl {noun}"
        if not cells[0].startswith("`-"):
            yield f"command {command}"
            yield "command gridctl " + re.match(r"`([a-z -]*[a-z])", cells[0])[1]
        elif len(cells) == 3:
            yield from _flags(command, cells)
        else:
            for verb in re.findall(r"`(.+?)`", cells[1]):
                yield from _flags(f"{command} {verb}", cells)


def _settings(checkout, literals):
    shared = checkout.read("crates/common/config/src/program.rs")
    for page, program in SETTINGS_PAGES.items():
        text = checkout.reference(page)
        yield f"command {program}"
        for _, cells in _generated_rows(text):
            yield from _flags(program, cells)
            yield f"setting {program} {cells[1].strip('`')}"
        # No table has these flags, which all daemons share.
        for flag in ["config", "print-config", "check-config"]:
            if f"--{flag}`" in text and re.search(rf"\b{flag.replace('-', '_')}: ", shared):
                yield f"flag {program} --{flag}"
    older = checkout.reference("controld").partition("## Files of older clusters")[2]
    for name in re.findall(r"`(--\w+_\w+|bind_address|raft\.\w+)`", older):
        if name.lstrip("-") in literals:
            yield f"{'flag' if name.startswith('-') else 'setting'} controld {name}"


def _job_files(checkout):
    for part in checkout.reference("job-files").split("\n## ")[1:]:
        head = part.partition("\n")[0]
        section = "" if head == "The file" else head.strip("`[]") + "."
        yield from (f"key {section}{cells[0].strip('`')}" for cells in _rows(part))


def _variables(pages, literals, settings):
    keys = (line.split()[-1] for line in settings if line.startswith("setting "))
    known = literals | {"RAFTGRID_" + key.upper().replace(".", "_") for key in keys}
    for found in VARIABLE.findall("\n".join(pages)):
        name = SWEEP_PREFIX if found.startswith(SWEEP_PREFIX) else found
        if name in known:
            yield f"variable {name}"


def _metrics(checkout, literals):
    listed = re.findall(r"^\* `(raftgrid_\w+)(?:\{(.*?)\})?`", checkout.reference("metrics"), re.M)
    for name, labels in listed:
        # Tests of the programs compare all other names with those that are served.
        if name.startswith(("raftgrid_backup_", "raftgrid_gossip_")) and name not in literals:
            continue
        yield f"metric {name}"
        yield from (f"label {name}{{{it}}}" for it in labels.split(",") if it in literals)


# The Python package


def _python_commands(checkout, pages):
    uses = ((it, page) for page in pages for it in re.findall(r"python -m (raftgrid\.\w+)", page))
    for module, page in uses:
        tree = checkout.module(f"{module}.__main__") or checkout.module(module)
        if tree is None:
            continue
        yield f"command python -m {module}"
        constants = {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)}
        flags = set(re.findall(r"--[a-z][\w-]*", page)) & constants
        yield from (f"flag python -m {module} {flag}" for flag in flags)


def _bindings(body):
    """Yields the name and the node of each definition and assignment in a list of statements."""
    for node in body:
        if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
            yield node.name, node
        elif isinstance(node, (ast.Assign, ast.AnnAssign)):
            yield (
                ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target),
                node,
            )


def _find(checkout, module, name):
    """Returns the module that defines `module.name` and the node there, or None."""
    tree = checkout.module(module)
    if tree is None:
        return None
    own = dict(_bindings(tree.body))
    if name in own:
        return module, own[name]
    # Imports under TYPE_CHECKING don't count: `raftgrid.__getattr__` follows this table.
    lazy = ast.literal_eval(own["_MODULES"].value) if "_MODULES" in own else {}
    if lazy.get(name, name) != name:
        return _find(checkout, f"{module}.{lazy[name]}", name)
    is_package = checkout.module_path(module).endswith("__init__.py")
    for node in (node for node in tree.body if isinstance(node, ast.ImportFrom) and node.level):
        package = module.rsplit(".", node.level - is_package)[0]
        for alias in node.names:
            if (alias.asname or alias.name) == name and node.module:
                return _find(checkout, f"{package}.{node.module}", alias.name)
    submodule = checkout.module(f"{module}.{name}")
    return submodule and (f"{module}.{name}", submodule)


def _members(checkout, module, node, inherits=True):
    """Returns the members of a class by name, with those of its bases in the package."""
    members = {}
    for base in node.bases if inherits else []:
        found = isinstance(base, ast.Name) and _find(checkout, module, base.id)
        if found and isinstance(found[1], ast.ClassDef):
            members.update(_members(checkout, *found))
    members.update(_bindings(node.body))
    for name, value in _bindings(members["__init__"].body if "__init__" in members else []):
        if re.fullmatch(r"self\.\w+", name):
            members.setdefault(name.removeprefix("self."), value)
    return members


def _parameters(name, function):
    arguments = function.args.args + function.args.kwonlyargs
    return (f"parameter {name}({it.arg})" for it in arguments if it.arg not in ("self", "cls"))


def _is_public(name):
    return not name.startswith("_") and name not in HIDDEN_MEMBERS


def _describe(checkout, name, module, node, options=""):
    """Yields the lines of a definition and of its members. `options` are those of mkdocstrings."""
    yield f"python {name}"
    members = {}
    if isinstance(node, ast.FunctionDef):
        yield from _parameters(name, node)
    elif isinstance(node, ast.Module):
        own = _bindings(node.body)
        members = {key: it for key, it in own if isinstance(it, (ast.FunctionDef, ast.ClassDef))}
    elif isinstance(node, ast.ClassDef):
        members = _members(checkout, module, node, "inherited_members: false" not in options)
        if "__init__" in members and node.name not in MADE_BY_THE_PACKAGE:
            yield from _parameters(name, members["__init__"])
    chosen = re.search(r"\smembers: (.*)", options)
    for key, member in members.items():
        if _is_public(key) and (chosen is None or key in re.findall(r"\w+", chosen[1])):
            yield from _describe(checkout, f"{name}.{key}", module, member)


def _python_api(checkout):
    page = checkout.reference("python-api")
    for path, options in re.findall(r"^::: (\S+)\n((?: .*\n)*)", page, re.M):
        module, _, name = path.rpartition(".")
        found = _find(checkout, module, name)
        if found:
            # A class in a private module has no path that users may import.
            yield from _describe(checkout, name if "._" in path else path, *found, options)
    exported = dict(_bindings(checkout.module("raftgrid").body))["__all__"]
    for name in filter(_is_public, ast.literal_eval(exported.value)):
        if _find(checkout, "raftgrid", name):
            yield f"python raftgrid.{name}"


if __name__ == "__main__":
    print("\n".join(sorted(documented_names(Checkout()))))
