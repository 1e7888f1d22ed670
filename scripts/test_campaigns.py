"""Runs campaigns.py in a repository whose parts only note that they ran."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).with_name("campaigns.py")
MAKEFILE = f"""\
CAMPAIGNS = '{sys.executable}' '{SCRIPT}'
good:
\techo good >>ran.md
partial:
\techo partial >>ran.md; echo 'skipped: needs root'
needs-file:
\techo needs-file >>ran.md; test -e file.md
editing:
\ttouch new-code
beside-another:
\t$(CAMPAIGNS) record.md ../logs partial
"""


class Repository:
    def __init__(self, folder):
        self.folder = folder / "clone"
        self.folder.mkdir()
        self.git("init", "--quiet")
        self.commit("Makefile", MAKEFILE)

    def git(self, *arguments):
        author = [
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.org",
            "-c",
            "commit.gpgsign=false",
        ]
        subprocess.run(["git", *author, *arguments], cwd=self.folder, check=True)

    def commit(self, name, text):
        (self.folder / name).write_text(text)
        self.git("add", name)
        self.git("commit", "--quiet", "--message", name)

    def run(self, *parts):
        """Returns the error of campaigns.py, and the parts that ran."""
        ran = self.folder / "ran.md"
        ran.write_text("")
        command = [sys.executable, SCRIPT, "record.md", "../logs", *parts]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        assert (done.returncode == 0) == (done.stderr == "")
        return done.stderr, ran.read_text().split()

    def results(self):
        lines = (self.folder / "record.md").read_text().splitlines()
        return [line.split("|")[-2].strip() for line in lines if line.startswith("| `")]


@pytest.fixture
def repository(tmp_path):
    return Repository(tmp_path)


def test_a_second_run_repeats_only_what_failed_until_the_code_changes(repository):
    parts = ["needs-file", "good", "partial"]
    error, ran = repository.run(*parts)
    assert error.startswith("failed: needs-file;") and ran == parts
    assert repository.results() == ["failed", "passed", "passed with skips"]
    repository.commit("file.md", "a document")
    assert repository.run(*parts) == ("", ["needs-file"])
    repository.commit("code.rs", "fn main() {}")
    assert repository.run(*parts) == ("", parts)


def test_two_runs_at_once_keep_the_results_of_both(repository):
    assert repository.run("beside-another") == ("", ["partial"])
    assert repository.results() == ["passed", "passed with skips"]


def test_only_committed_code_gets_a_result(repository):
    error, _ = repository.run("good", "editing")
    assert "the code changed while it ran" in error and repository.results() == [
        "passed",
        "not run",
    ]
    error, ran = repository.run("partial")
    assert "the code differs from commit" in error and ran == []
