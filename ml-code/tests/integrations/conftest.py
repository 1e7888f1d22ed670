"""Fixtures for Flower apps and for PyTorch scripts."""

import pytest


@pytest.fixture
def marks(tmp_path, monkeypatch):
    """The folder of flower_apps.MARKS. Its folder `site` has the files of private SuperNodes.

    It must come before `cluster`, because the workers inherit it.
    """
    (tmp_path / "site").mkdir()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "site"))
    monkeypatch.setenv("FLOWER_MARKS", str(tmp_path))
    return tmp_path


@pytest.fixture
def jobs(tmp_path):
    from forked_jobs import Jobs

    return Jobs(tmp_path)
