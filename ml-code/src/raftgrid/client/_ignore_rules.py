"""Decides which files git or a `.raftgridignore` ignores, as `gridctl` does.

The format is that of https://git-scm.com/docs/gitignore, with choices such as `*.{pem,key}`.
A `.raftgridignore` comes before git, and git never ignores a file that it tracks. A line with `!`
and a path, such as `!data/vocab.txt`, also reaches into an ignored folder.
"""

from __future__ import annotations

import enum
import itertools
import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from re import Pattern
from typing import NamedTuple

from .._generated.packing_rules import IGNORE_FILE
from ..errors import Refused

_TOKEN = re.compile(r"(?:^|(?<=/))\*\*(?:/|$)|\[[!^]?.[^\]]*\]|\{[^{}]*\}|\\.|.")


class _Rule(NamedTuple):
    pattern: Pattern[str]
    is_exception: bool
    needs_folder: bool


class Verdict(enum.Enum):
    """What the rules say about a file or folder."""

    TRAVELS = enum.auto()
    IGNORED_BY_GIT = enum.auto()
    IGNORED_BY_US = enum.auto()


class RuleFile:
    """The rules of one file, for the paths below `root`."""

    def __init__(self, lines: Iterable[str], root: Path) -> None:
        self._root = root
        self._rules = [rule for rule in map(_to_rule, lines) if rule is not None]

    def ignores(self, path: Path, is_folder: bool) -> bool | None:
        """Returns False if a rule with `!` names the path, and None if no rule does. Rules for the
        folders above the path don't count."""
        if not self._rules:
            return None
        inside = path.relative_to(self._root).as_posix()
        for rule in reversed(self._rules):
            if (is_folder or not rule.needs_folder) and rule.pattern.fullmatch(inside):
                return not rule.is_exception
        return None


class OwnRules(RuleFile):
    """The `.raftgridignore` of a folder, which may be missing. Raises Refused."""

    def __init__(self, folder: Path) -> None:
        path = folder / IGNORE_FILE
        try:
            lines = path.read_text("utf-8-sig").split("\n") if os.path.isfile(path) else []
        except (OSError, UnicodeDecodeError) as error:
            raise Refused(f"failed to read {path}: {error}; try: save it as UTF-8") from None
        super().__init__(lines, folder)
        with_path = [it for it in lines if it.startswith("!") and "/" in it.rstrip().rstrip("/")]
        self.exceptions = RuleFile(with_path, folder)
        self._patterns = [line[1:].rstrip().split("/") for line in with_path]

    def may_name_something_in(self, folder: Path) -> bool:
        for parts in self._patterns:
            plain = list(itertools.takewhile(lambda it: not re.search(r"[*?[{\\]", it), parts))
            start = self._root.joinpath(*plain)
            if start.is_relative_to(folder) or (plain != parts and folder.is_relative_to(start)):
                return True
        return False


class IgnoreRules(NamedTuple):
    """All rules for the entries of one folder. The file that is nearest to the folder is first."""

    ours: tuple[OwnRules, ...] = ()
    of_git: tuple[RuleFile, ...] = ()
    """Empty outside of a repository."""
    tracked: frozenset[Path] = frozenset()
    tracked_folders: frozenset[Path] = frozenset()
    """The folders above the `tracked` files."""
    verdict: Verdict = Verdict.TRAVELS
    """That of the folder itself."""
    uses_git: bool = True

    @classmethod
    def of(cls, folder: Path, uses_git: bool = True) -> IgnoreRules:
        """Returns the rules for an absolute path, with those of the folders above it."""
        rules = cls(uses_git=uses_git)
        for path in (*reversed(folder.parents), folder):
            rules = rules.with_files_of(path)
        return rules.with_tracked(folder) if rules.of_git else rules

    def enter(self, folder: Path, verdict: Verdict) -> IgnoreRules:
        """Returns the rules for an entry that is a folder."""
        rules = self.with_files_of(folder)._replace(verdict=verdict)
        return rules.with_tracked(folder) if self._is_repository(folder) else rules

    def _is_repository(self, folder: Path) -> bool:
        return self.uses_git and os.path.exists(folder / ".git")

    def with_files_of(self, folder: Path) -> IgnoreRules:
        of_git = self.of_git
        if self._is_repository(folder):
            excluded = _repository_of(folder) / "info/exclude"
            of_git = (_rules_of_git(excluded, folder), _rules_of_user(folder))
        if of_git:
            of_git = (_rules_of_git(folder / ".gitignore", folder), *of_git)
        return self._replace(ours=(OwnRules(folder), *self.ours), of_git=of_git)

    def with_tracked(self, folder: Path) -> IgnoreRules:
        tracked = _tracked_files(folder)
        parents = {path.parent for path in tracked}
        folders = frozenset(it for parent in parents for it in (parent, *parent.parents))
        return self._replace(tracked=tracked, tracked_folders=folders)

    def judge(self, path: Path, is_folder: bool) -> Verdict:
        def is_ignored_by(files: Iterable[RuleFile]) -> bool | None:
            answers = (file.ignores(path, is_folder) for file in files)
            return next((answer for answer in answers if answer is not None), None)

        by_us = is_ignored_by(self.ours)
        if by_us:
            return Verdict.IGNORED_BY_US
        if is_ignored_by(file.exceptions for file in self.ours) is False:
            return Verdict.TRAVELS
        verdict = self.verdict
        if by_us is None and verdict is Verdict.TRAVELS and is_ignored_by(self.of_git):
            verdict = Verdict.IGNORED_BY_GIT
        is_tracked = verdict is Verdict.IGNORED_BY_GIT and path in self.tracked
        return Verdict.TRAVELS if is_tracked else verdict

    def reach_into(self, folder: Path, verdict: Verdict) -> bool:
        """Whether something in this folder may travel. An ignored folder may be a whole data set,
        so it is only listed then."""
        return (
            verdict is Verdict.TRAVELS
            or (verdict is Verdict.IGNORED_BY_GIT and folder in self.tracked_folders)
            or any(file.may_name_something_in(folder) for file in self.ours)
        )


def _tracked_files(folder: Path) -> frozenset[Path]:
    """Without the program git, only the patterns count."""
    # A repository's settings could name a program as the monitor.
    command = ["git", "-c", "core.fsmonitor=", "ls-files", "-z"]
    try:
        listed = subprocess.run(command, cwd=folder, capture_output=True, check=False).stdout
    except OSError:
        return frozenset()
    return frozenset(folder / os.fsdecode(name) for name in listed.split(b"\0") if name)


def _rules_of_git(path: Path, root: Path) -> RuleFile:
    return RuleFile(_text_of(path).splitlines(), root)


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
    path = Path(os.path.expanduser(named[1])) if named else settings / "ignore"
    return _rules_of_git(path, root)


def _text_of(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except OSError:
        return ""


def _to_rule(line: str) -> _Rule | None:
    """Returns None for a comment, and for a line that is empty or invalid."""
    if not line.endswith("\\ "):
        line = line.rstrip()
    if not line or line.startswith("#"):
        return None
    is_exception = line.startswith("!")
    glob = line.removeprefix("!")
    needs_folder = glob.endswith("/")
    glob = glob.removesuffix("/")
    parts: list[str] = [] if "/" in glob else ["(?:.*/)?"]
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
