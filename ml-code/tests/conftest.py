"""Removes the variables of raftgrid from the environment of every test, and hides the user's login."""

import os
import shutil
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))


@pytest.fixture(autouse=True)
def no_environment(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    for name in list(os.environ):
        if name.startswith("RAFTGRID_"):
            monkeypatch.delenv(name)


@pytest.fixture
def secure(tmp_path_factory):
    """A cluster with TLS."""
    from fake_cluster import Cluster, make_certificate

    if not shutil.which("openssl"):
        pytest.skip("needs the program openssl")
    cluster = Cluster(make_certificate(tmp_path_factory.mktemp("tls"), "api.lab"))
    yield cluster
    cluster.server.stop(None)
