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
    choices = random.Random(1)
    for _ in range(200):
        places = [".gitignore", "data/.gitignore", ".git/info/exclude"]
        rules = {place: "\n".join(choices.sample(RULES, 2)) for place in places}
        write(rules)
        listed = subprocess.check_output(["git", "ls-files", "-z", "-o", "--exclude-standard"])
        assert files_of(".") == set(listed.decode().split("\0")[:-1]), rules


@pytest.mark.processes
def test_it_chooses_the_files_that_gridctl_chooses(programs):
    write(
        {
            "../.git/HEAD": "",
            "../.gitignore": "*.log\nwork/\nout/",
            ".raftgridignore": "!kept.log\n!.envrc\n!out/\n/big*\n*.{pem,db}",
            "job.toml": "name = 'a'\ntype = 'python'\npython.script = 'train.py'",
            "mine": "-----BEGIN OPENSSH PRIVATE KEY-----",
        }
    )
    names = """train.py run.log kept.log .env .envrc .env.example big.bin a/big.bin a/.aws/config
        a.pem out/model out/run.log out/.env __pycache__/a.pyc old.pyc credentials/__init__.py"""
    write(dict.fromkeys([*names.split(), "../shared/words.py"], ""))
    for name, target in {"linked": "../shared", "broken": "nowhere", "circle": "."}.items():
        os.symlink(target, name)
    command = ["gridctl", "-o", "json", "job", "submit", "--dry-run", "job.toml"]
    expected = set(json.loads(subprocess.check_output(command))["files"])
    assert files_of(".") == expected and {"linked/words.py", "out/model"} <= expected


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
