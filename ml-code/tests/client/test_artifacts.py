"""Downloads of artifacts."""

import hashlib

import pytest
from fake_artifacts import Store
from fake_keys import Replica, Table

import raftgrid
from raftgrid._client import artifacts
from raftgrid._client.control_plane import Client
from raftgrid._common.digests import Digests


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def client(store):
    replica = Replica(Table(), store)
    yield Client([replica.address])
    replica.server.stop(None)


def test_the_first_attempt_of_a_download_has_time_for_its_size(store, client, monkeypatch):
    monkeypatch.setattr(artifacts, "STREAM_BYTES_PER_S_MIN", 0.001)
    assert artifacts.get(client, artifacts.put(client, "", b"data", "file")) == b"data"
    assert store.timeouts_s[0] > 2000


def test_a_corrupt_artifact_is_never_returned(store, client):
    artifact = artifacts.put(client, "", b"data", "file")
    store.damage = 1000
    with pytest.raises(raftgrid.TransferError, match="5 times: the chunk at offset 0 is corrupt"):
        artifacts.get(client, artifact)
    store.damage = 0
    with pytest.raises(raftgrid.TransferError, match="SHA-256 differs"):
        artifacts.get(client, artifact, Digests(sha256=hashlib.sha256(b"other").digest()))
    with pytest.raises(raftgrid.TransferError, match="BLAKE3 differs"):
        artifacts.get(client, artifact, Digests(blake3=bytes(32)))
