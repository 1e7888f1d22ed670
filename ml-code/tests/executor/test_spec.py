"""Options that can change a result belong to the identity of a call."""

from pathlib import Path

import pytest

from raftgrid.executor._folder import Folders
from raftgrid.executor._spec import PoolSpec


def spec(**options):
    return PoolSpec({}, "", "", "").with_options(options, Folders())


def test_variables_and_packages_count_and_resources_do_not():
    options = [
        {},
        {"env": {"A": "1"}},
        {"env": {"A": "2"}},
        {"image": "a"},
        {"requirements": ["a"]},
        {"secrets": ["a"]},
    ]
    assert len({spec(**it).environment for it in options}) == len(options)
    assert (
        spec(env={"A": "1", "B": "2"}, gpus=1).environment
        == spec(env={"B": "2", "A": "1"}).environment
    )


def test_each_uploaded_file_counts_and_no_other(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path(".raftgridignore").write_text("*.log\nrequirements.txt")
    digests = []
    for name in "requirements.txt", "settings.yaml", ".hidden", "requirements.txt", "out.log":
        Path(name).write_text(f"toolz=={len(digests)}")
        digests.append(spec(requirements="requirements.txt").files)
    assert len(set(digests)) == 4
    assert digests[-1] == digests[-2]


def test_a_timeout_of_the_runner_is_refused():
    with pytest.raises(ValueError, match="run_timeout.*try"):
        spec(run_timeout="4s")
