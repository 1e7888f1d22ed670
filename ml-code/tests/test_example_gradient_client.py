"""examples/gradient_client with a cluster of real processes."""

import subprocess
import sys

import pytest
from dev_cluster import SOURCES

pytestmark = pytest.mark.processes
CLIENT = SOURCES.parent / "examples/gradient_client/client.py"


def test_it_finds_the_slope_and_the_ledger_has_each_gradient(cluster, tmp_path):
    def client(*words):
        return subprocess.check_output([sys.executable, CLIENT, *words], text=True)

    running = cluster(workers=0)
    client("--write-model", tmp_path / "first.safetensors")
    model = running.json("artifact", "push", str(tmp_path / "first.safetensors"))["artifact"]
    # A follower learns late which model the client has got.
    leader_id = running.json("cluster", "leader")["node_id"]
    endpoint = running.endpoints().split(",")[leader_id % 3]
    assert client("--endpoint", endpoint, "--model", str(model)) == "slope 3.00\n"
    running.run("job", "wait", "line")
    assert running.json("job", "audit", "line")["accepted"] == 20
