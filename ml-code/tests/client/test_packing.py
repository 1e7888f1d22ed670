"""The Python client uploads the files that git and gridctl choose."""

import json
import os
import random
import shutil
import subprocess
from pathlib import Path, PureWindowsPath

import pytest

from raftgrid.client._job_file import to_wire
from raftgrid.client._packing import bundle_content, to_tar
from raftgrid.errors import Refused

NAMES = ["a", "b.log", "data", "x y", "[c]", "#d", "!e"]
RULES = (
    """
    a /a a/ !a *.log !*.log !b.log data/ /data/* !data/a **/a a/** data/**/b.log ?.log [a-b]* [!a]
    * !*/ \\#d #d \\!e \\[c\\] */a a*/ **
""".split()
    + ["x y", "a  "]
)


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def files_of(folder):
    return {name for name, path in bundle_content(Path(folder)).entries.items() if path.is_file()}


@pytest.mark.processes
@pytest.mark.skipif(not shutil.which("git"), reason="needs the program git")
def test_random_rules_ignore_what_git_ignores(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    subprocess.run(["git", "init", "--quiet"], check=True)
    folders = ["", "data/", "data/data/", "a/", "a/data/"]
    write({folder + name: "" for folder in folders for name in NAMES if name not in ("a", "data")})
    write({"data/a": "", "a/a": "", "data/data/a": ""})
    subprocess.run(["git", "add", "data/data/b.log", "a/data/x y"], check=True)
    choices = random.Random(1)
    for _ in range(200):
        places = [".gitignore", "data/.gitignore", ".git/info/exclude"]
        rules = {place: "\n".join(choices.sample(RULES, 2)) for place in places}
        write(rules)
        listed = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard"])
        assert files_of(".") == set(listed.decode().split("\0")[:-1]), rules


@pytest.mark.processes
def test_it_chooses_the_files_that_gridctl_chooses(programs):
    write(
        {
            "../.git/HEAD": "",
            "../.gitignore": "*.log\nwork/\nout/",
            ".raftgridignore": "!kept.log\n!.envrc\n!out/\n/big*\n*.{pem,db}\r!work/*/a",
            "job.toml": "name = 'a'\ntype = 'python'\npython.script = 'train.py'",
            "mine": "-----BEGIN OPENSSH PRIVATE KEY-----",
        }
    )
    names = """train.py run.log kept.log .env .envrc .env.example big.bin a/big.bin a/.aws/config
        a.pem out/model out/run.log out/.env __pycache__/a.pyc old.pyc credentials/__init__.py
        work/a work/deep/a work/deep/b"""
    write(dict.fromkeys([*names.split(), "../shared/words.py"], ""))
    for name, target in {"linked": "../shared", "broken": "nowhere", "circle": "."}.items():
        os.symlink(target, name)
    command = ["gridctl", "-o", "json", "job", "submit", "--dry-run", "job.toml"]
    expected = set(json.loads(subprocess.check_output(command))["files"])
    assert files_of(".") == expected and {"linked/words.py", "out/model"} <= expected
    assert [name for name in expected if name.startswith("work/")] == ["work/deep/a"]


def test_an_exception_with_a_path_reaches_into_an_ignored_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    names = "assets/vocab.txt assets/a.md data/a/small.csv data/a/b out/a .git/HEAD"
    write(dict.fromkeys(names.split(), ""))
    rules = "!assets/vocab.txt\n!*.md\ndata/\n!data/**/*.csv\n!out/none"
    write({".gitignore": "assets/\nout/\n.*ignore", ".raftgridignore": rules})
    assert files_of(".") == {"assets/vocab.txt", "data/a/small.csv"}
    assert "out" not in bundle_content(tmp_path).entries


def test_rules_in_another_encoding_are_refused(tmp_path):
    (tmp_path / ".raftgridignore").write_text("data/", encoding="utf-16")
    with pytest.raises(Refused, match=r"\.raftgridignore.*UTF-8"):
        bundle_content(tmp_path)


def test_folders_have_a_limit_too(tmp_path, monkeypatch):
    monkeypatch.setattr("raftgrid._generated.packing_rules.BUNDLE_FILES_MAX", 3)
    for name in "abc":
        (tmp_path / name).mkdir()
    with pytest.raises(Refused, match="more than 3 folders"):
        bundle_content(tmp_path)


def test_only_names_contents_and_the_executable_bit_count(tmp_path):
    def pack():
        return to_tar(bundle_content(tmp_path).entries)

    script = tmp_path / "run.sh"
    script.write_text("true")
    before = pack()
    os.utime(script, (0, 0))
    assert pack() == before
    script.chmod(0o755)
    assert pack() != before


def test_a_folder_that_is_too_large_names_its_largest_part(tmp_path):
    with open(tmp_path / "data.bin", "wb") as file:
        file.truncate((64 << 20) + 1)
    with pytest.raises(Refused, match=r"data.bin \(64 MiB\).*\.raftgridignore"):
        bundle_content(tmp_path)


def test_a_path_of_windows_is_absolute_for_a_replica():
    assert to_wire(PureWindowsPath(r"C:\Users\ada\train.py")) == "/C:/Users/ada/train.py"
