"""Private train jobs, and the files of a private SuperNode.
tests/integrations/test_privacy.py attacks them."""

import os
import random
import sys
import types

import numpy as np
import pytest
from fake_workerd import TOKEN, FakeWorkerd

import raftgrid
from raftgrid.flower._limits import SITE_FILES_KEPT_S, SITE_LOG_BYTES_MAX
from raftgrid.flower._site import Site

MODEL = {"w": np.zeros(2)}


def steps(rounds=2):
    job = raftgrid.init(rounds=rounds, num_shards=2)
    job.init_model(MODEL)
    for step in job.rounds():
        step.load()
        yield step


def draws():
    """Returns all that each step of a job draws."""
    drawn = []
    for step in steps():
        drawn += [step.seed, random.random(), np.random.rand(), tuple(step.rows(1000, 8))]
        step.push(MODEL)
    return drawn


def test_no_random_number_of_a_private_job_comes_again(monkeypatch):
    public = draws()
    assert public == draws()
    monkeypatch.setenv("RAFTGRID_PRIVATE", "1")
    private = draws() + draws()
    assert len(set(private) - set(public)) == len(private)


def test_a_private_job_samples_its_rows_and_counts_epochs(monkeypatch):
    monkeypatch.setenv("RAFTGRID_PRIVATE", "1")
    for step in steps(rounds=3):
        rows = step.rows(10)
        assert rows.dtype == np.int64 and len(set(rows)) == 5 and set(rows) <= set(range(10))
        assert step.epoch == step.round
        step.push(MODEL)
    step = next(steps())
    assert step.rows(10, 7, shuffle=False).tolist() == [0, 1, 2, 3, 4, 0, 1]


def test_a_private_job_uploads_no_state(monkeypatch):
    monkeypatch.setenv("RAFTGRID_PRIVATE", "1")
    step = next(steps())
    for options in ({"state": {"generator": 7}}, {"state": 0}):
        with pytest.raises(raftgrid.RaftgridError, match="this job is private: push without state"):
            step.push(MODEL, **options)


def test_a_cluster_gets_no_gradient_with_public_noise_of_opacus(monkeypatch):
    workerd = FakeWorkerd(num_shards=1, rounds=1).start()
    monkeypatch.setenv("RAFTGRID_TASK_API", f"127.0.0.1:{workerd.port}")
    monkeypatch.setenv("RAFTGRID_TOKEN", TOKEN)
    monkeypatch.setitem(sys.modules, "opacus", types.ModuleType("opacus"))
    try:
        with pytest.raises(raftgrid.RaftgridError, match="uses Opacus.*--private"):
            next(steps()).push(MODEL)
        monkeypatch.setenv("RAFTGRID_PRIVATE", "1")
        assert next(steps()).push(MODEL).outcome is raftgrid.Outcome.ACCEPTED
    finally:
        workerd.halt()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return tmp_path


def test_a_site_gives_its_state_only_to_the_same_supernode(folder):
    site = Site("job", 0)
    site.store(b"first")
    site.discard(site.store(b"second"))
    assert [path.read_bytes() for path in folder.glob("*.state")] == [b"second"]
    assert {path.stat().st_mode & 0o777 for path in folder.iterdir()} == {0o600}
    assert Site("job", 0).load(site.state_id) == b"second"
    assert Site("job", 1).load(site.state_id) is None
    (folder / "raftgrid-site-job-1-").mkdir()
    assert Site("job", 1).load(f"/../raftgrid-site-job-0-{site.state_id}") is None


def test_the_files_of_a_site_are_limited(folder):
    old = Site("old", 0)
    other = folder / "other"
    other.touch()
    for path in (old.log, other):
        os.utime(path, (0, path.stat().st_mtime - SITE_FILES_KEPT_S - 60))
    site = Site("job", 0)
    assert set(folder.iterdir()) == {other, site.log}
    os.truncate(site.log, SITE_LOG_BYTES_MAX + 1)
    site.limit_log()
    site.store(b"state")
    site.clean_up()
    assert list(folder.iterdir()) == [other]


def test_a_site_without_a_folder_says_what_to_set(folder, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", "/dev/null/state")
    with pytest.raises(raftgrid.RaftgridError, match="Not a directory; set XDG_STATE_HOME"):
        Site("job", 0)
