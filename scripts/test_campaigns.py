"""Runs campaigns.py in a repository with campaigns that only note their seeds."""

import json
import subprocess
import sys
from pathlib import Path

import campaigns
import pytest

SCRIPT = Path(campaigns.__file__)
CHECKOUT = SCRIPT.parents[1]
DEFINITIONS = f"""
prelude = 'note() {{ echo "$1 $SEED" >>ran; }};'
groups.code = ["server", "worker"]

[campaigns]
both = {{ depends = ["code"], run = "note both" }}
partial = {{ depends = ["worker"], run = "note partial; echo 'skipped: needs root'" }}
broken = {{ depends = ["server"], run = "note broken; test -e repaired; true" }}
editing = {{ depends = ["server"], run = "touch server/new.rs" }}
beside = {{ depends = ["server"], run = "'{sys.executable}' '{SCRIPT}' partial" }}
"""


@pytest.fixture(autouse=True)
def repository(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in (campaigns.RECORD, campaigns.DEFINITIONS, Path("server/a.rs"), Path("worker/a.rs")):
        path.parent.mkdir(parents=True)
        path.touch()
    campaigns.DEFINITIONS.write_text(DEFINITIONS)
    campaigns.git("init")
    campaigns.git("add", ".")
    author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    campaigns.git(*author, "commit", "--no-gpg-sign", "--message", "Begin")


def run(*arguments, error=None):
    """Returns the seed of each campaign that ran."""
    Path("ran").write_text("")
    done = subprocess.run([sys.executable, SCRIPT, *arguments], capture_output=True, text=True)
    if error:
        assert done.returncode != 0 and error in done.stderr
    else:
        assert done.returncode == 0, done.stderr
    return dict(line.split() for line in Path("ran").read_text().splitlines())


def test_a_campaign_runs_again_only_after_a_change_of_its_files_or_commands():
    assert list(run("both", "partial")) == ["both", "partial"]
    Path("README.md").touch()
    assert run("both", "partial") == {}
    Path("server/a.rs").write_text("changed")
    assert list(run("both", "partial")) == ["both"]
    Path("worker/new.rs").touch()
    assert list(run("both", "partial")) == ["both", "partial"]
    campaigns.DEFINITIONS.write_text(DEFINITIONS.replace("needs root", "needs a GPU"))
    assert list(run("both", "partial")) == ["partial"]


def test_each_run_has_a_new_seed_and_records_it():
    first = run("both")["both"]
    assert campaigns.read_record()["both"].seed == first
    Path("server/a.rs").unlink()
    assert run("both")["both"] != first
    assert run("both", "--seed", first) == {"both": first}


def test_a_failed_campaign_repeats_its_seed():
    seeds = run("broken", "both", error="failed: broken;")
    assert list(seeds) == ["broken", "both"]
    Path("repaired").touch()
    assert run("broken", "both") == {"broken": seeds["broken"]}


def test_two_runs_at_once_keep_the_results_of_both():
    run("beside")
    record = campaigns.read_record()
    assert record["beside"].result == "passed"
    assert record["partial"].result == "passed with skips"


def test_files_that_change_during_a_run_get_no_result():
    run("editing", error="its files changed while it ran")
    assert campaigns.read_record() == {}


def test_unknown_campaigns_and_moved_folders_are_refused():
    run("bath", error="unknown campaign bath")
    campaigns.git("mv", "worker", "executor")
    run("both", error="depends on worker, which has no files")


@pytest.mark.skipif(not (CHECKOUT / ".git").exists(), reason="campaigns need a clone of git")
@pytest.mark.parametrize(
    ("campaign", "package"),
    [
        ("simulator", "raftgrid-simulator"),
        ("mutants", "raftgrid-simulator"),
        ("embedding", "raftgrid-embed"),
        ("fuzz", "raftgrid-fuzz"),
        ("chaos", "raftgrid-chaos"),
        ("floods", "controld"),
        ("platforms", "workerd"),
        ("platforms", "gridctl"),
    ],
)
def test_our_campaigns_name_all_crates_of_their_programs(campaign, package, monkeypatch):
    monkeypatch.chdir(CHECKOUT)
    named = campaigns.git("ls-files", *campaigns.read_campaigns()[campaign].paths).splitlines()
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"])
    crates = {crate["name"]: crate for crate in json.loads(metadata)["packages"]}
    needed = [package]
    for name in needed:
        assert str(Path(crates[name]["manifest_path"]).relative_to(CHECKOUT)) in named
        used = {each["name"] for each in crates[name]["dependencies"] if each["kind"] != "dev"}
        needed.extend(used.intersection(crates).difference(needed))
