"""Decides which files git or a `.raftgridignore` ignores, as `gridctl` does.

The format is that of https://git-scm.com/docs/gitignore, with choices such as `*.{pem,key}`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import List, NamedTuple, Optional, Pattern, Tuple

from .._generated.packing_rules import IGNORE_FILE

_TOKEN = re.compile(r"(?:^|(?<=/))\*\*(?:/|$)|\[[!^]?.[^\]]*\]|\{[^{}]*\}|\\.|.")


class _Rule(NamedTuple):
    pattern: Pattern[str]
    is_exception: bool
    needs_folder: bool


class RuleFile:
    """The rules of one file, for the paths below `root`. A missing file has none."""

    def __init__(self, path: Path, root: Path) -> None:
        self._root = root
        rules = map(_to_rule, _text_of(path).splitlines())
        self._rules = [rule for rule in rules if rule is not None]

    def ignores(self, path: Path, is_folder: bool) -> Optional[bool]:
        """Returns False if a rule with `!` names the path, and None if no rule does. Rules for the
        folders above the path don't count."""
        if not self._rules:
            return None
        inside = path.relative_to(self._root).as_posix()
        for rule in reversed(self._rules):
            if (is_folder or not rule.needs_folder) and rule.pattern.fullmatch(inside):
                return not rule.is_exception
        return None


class IgnoreRules(NamedTuple):
    """All rules for the entries of one folder. The file that is nearest to the folder is first."""

    ours: Tuple[RuleFile, ...] = ()
    of_git: Tuple[RuleFile, ...] = ()
    """Empty outside of a repository."""

    @classmethod
    def above(cls, folder: Path) -> IgnoreRules:
        """Returns the rules of the folders above an absolute path."""
        rules = cls()
        for parent in reversed(folder.parents):
            rules = rules.enter(parent)
        return rules

    def enter(self, folder: Path) -> IgnoreRules:
        """Adds the rules of the next folder."""
        of_git = self.of_git
        if os.path.exists(folder / ".git"):
            excluded = _repository_of(folder) / "info/exclude"
            of_git = (RuleFile(excluded, folder), _rules_of_user(folder))
        if of_git:
            of_git = (RuleFile(folder / ".gitignore", folder), *of_git)
        return IgnoreRules((RuleFile(folder / IGNORE_FILE, folder), *self.ours), of_git)

    def ignores(self, path: Path, is_folder: bool) -> bool:
        verdicts = (file.ignores(path, is_folder) for file in self.ours + self.of_git)
        return next((verdict for verdict in verdicts if verdict is not None), False)


def _repository_of(folder: Path) -> Path:
    """In a work tree or a submodule, `.git` is a file that names the real folder."""
    named = _text_of(folder / ".git").removeprefix("gitdir:").strip()
    repository = folder / (named or ".git")
    return repository / _text_of(repository / "commondir").strip()


def _rules_of_user(root: Path) -> RuleFile:
    home = Path(os.path.expanduser("~"))
    settings = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config", "git")
    text = _text_of(home / ".gitconfig") + "\n" + _text_of(settings / "config")
    named = re.search(r'(?im)^\s*excludesfile\s*=\s*"?(.+?)"?\s*$', text)
    return RuleFile(Path(os.path.expanduser(named[1])) if named else settings / "ignore", root)


def _text_of(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError:
        return ""


def _to_rule(line: str) -> Optional[_Rule]:
    """Returns None for a comment, and for a line that is empty or invalid."""
    if not line.endswith("\\ "):
        line = line.rstrip()
    if not line or line.startswith("#"):
        return None
    is_exception = line.startswith("!")
    glob = line.removeprefix("!")
    needs_folder = glob.endswith("/")
    glob = glob.removesuffix("/")
    parts: List[str] = [] if "/" in glob else ["(?:.*/)?"]
    parts += map(_to_expression, _TOKEN.findall(glob.removeprefix("/")))
    try:
        return _Rule(re.compile("".join(parts), re.DOTALL), is_exception, needs_folder)
    except re.error:
        return None


def _to_expression(token: str) -> str:
    wildcards = {"**/": "(?:.*/)?", "**": ".+", "*": "[^/]*", "?": "[^/]"}
    if token in wildcards:
        return wildcards[token]
    if token.startswith("{") and len(token) > 1:
        choices = (map(_to_expression, _TOKEN.findall(it)) for it in token[1:-1].split(","))
        return f"(?:{'|'.join(map(''.join, choices))})"
    if not token.startswith("[") or len(token) == 1:
        return re.escape(token[-1])
    is_negated = token[1] in "!^"
    members = token[2:-1] if is_negated else token[1:-1]
    escaped = "-".join(map(re.escape, members.split("-")))
    return f"[^/{escaped}]" if is_negated else f"[{escaped}]"
