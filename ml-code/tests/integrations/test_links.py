"""Jobs with `bits=4` on a real cluster: few bytes, and the same bits after faults."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
TRAINER = ROOT / "ml-code" / "examples" / "links" / "train.py"
BIN = os.environ.get("RAFTGRID_BIN", "")
PARAMETERS = 512 * 1024
SHARDS = 2
ROUNDS = 8
JOB = (
    "--name",
    "links",
    "--shards",
    SHARDS,
    "--trainers",
    SHARDS,
    "--rounds",
    ROUNDS,
    "--verify",
    0,
)
SCRIPT = ("--parameters", str(PARAMETERS), "--bits", "4", "--stateless")
HANG_S = 600
"""Ends a test that hangs."""
LOSS_S = 8


@pytest.fixture(scope="module")
def local_sha256():
    """Returns the SHA-256 of the final model without a cluster."""
    settings = dict(
        RAFTGRID_ROUNDS=str(ROUNDS),
        RAFTGRID_NUM_SHARDS=str(SHARDS),
        PYTHONPATH=f"{ROOT}/ml-code/src",
    )
    printed = subprocess.check_output(
        [sys.executable, TRAINER, *SCRIPT], env={**os.environ, **settings}, text=True
    )
    return printed.split()[-1]


def wait_for_round(events, round):
    end_s = time.monotonic() + HANG_S
    while not (events.exists() and f'"round": {round},' in events.read_text(encoding="utf-8")):
        assert time.monotonic() < end_s, f"round {round} didn't start"
        time.sleep(0.02)


def counted_bytes(cluster, direction):
    """Returns the bytes of transfers that all replicas have counted."""
    total = 0.0
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for node in cluster.json("dev", "status")["nodes"]:
        if node["name"].startswith("controld"):
            with opener.open(node["metrics"]) as page:
                total += float(
                    re.search(
                        rf"^raftgrid_{direction}_bytes_total (\S+)", page.read().decode(), re.M
                    )[1]
                )
    return total


def check(audit, sha256):
    assert (audit["accepted"], audit["lost"], audit["duplicated"]) == (SHARDS * ROUNDS, 0, 0), (
        json.dumps(audit)
    )
    assert audit["model_sha256"] == sha256


@pytest.mark.campaign
def test_a_sync_takes_about_4_bits_for_each_parameter(cluster, local_sha256):
    grid = cluster(workers=SHARDS, slots=1)
    # With a limit, the gradients go through the replicas, which count their bytes.
    grid.run("train", TRAINER, *JOB, "--set", "train.norm_limit=1e18", "--watch", "--", *SCRIPT)
    model_bytes = 4 * PARAMETERS
    audit = grid.json("job", "audit", "links", "--recompute")
    check(audit, local_sha256)
    # On a busy machine, a second trainer may compute a shard, too.
    four_bits = (audit["accepted"] + audit["refused_duplicates"] + audit["stale"]) * model_bytes / 8
    # The first model goes up once, and never down.
    assert 0.9 * four_bits < counted_bytes(grid, "upload") - model_bytes < 1.2 * four_bits
    assert 0.4 * four_bits < counted_bytes(grid, "download") < 1.5 * four_bits


@pytest.mark.campaign
def test_the_bits_are_the_same_after_a_worker_and_the_leader_are_killed(
    cluster, local_sha256, tmp_path
):
    grid = cluster(workers=SHARDS, slots=1)
    events = tmp_path / "events"
    grid.run("train", TRAINER, *JOB, "--", *SCRIPT, "--compute", 0.5, "--events", events)
    wait_for_round(events, 2)
    grid.run("dev", "kill", "worker-1")
    grid.run("dev", "restart", "worker-1")
    wait_for_round(events, 5)
    grid.run("dev", "kill", "leader")
    grid.run("job", "wait", "links")
    check(grid.json("job", "audit", "links"), local_sha256)


@pytest.fixture
def namespaces(monkeypatch):
    """Makes the modules `network` and `network_cluster` available."""
    if not BIN:
        pytest.skip("RAFTGRID_BIN must name the folder with gridctl, controld and workerd")
    if os.geteuid() != 0 or not shutil.which("tc") or not os.path.exists("/dev/net/tun"):
        pytest.skip("slow links need root, iproute2 and /dev/net/tun")
    monkeypatch.syspath_prepend(ROOT / "benches" / "python")


@pytest.mark.campaign
def test_workers_that_cannot_reach_each_other_repeat_no_step(local_sha256, tmp_path, namespaces):
    from network import Network
    from network_cluster import NetworkCluster

    with Network(tmp_path / "logs") as network:
        grid = NetworkCluster(network, BIN, tmp_path / "cluster", SHARDS, preset="lan")
        for worker, other in zip(grid.workers, reversed(grid.workers)):
            network.output(worker, ["ip", "route", "add", "prohibit", network.addresses[other]])
        grid.gridctl("train", TRAINER, *JOB, "--", *SCRIPT, "--compute", 0.5)
        grid.gridctl("job", "wait", "links")
        audit = grid.gridctl("job", "audit", "links", "--contributions")
    check(audit, local_sha256)
    assert "WITHDRAWN" not in {each["outcome"].upper() for each in audit["contributions"]}
    # A leader tries them in at most three of eight rounds.
    logs = [(tmp_path / "logs" / f"{replica}.log").read_text() for replica in grid.replicas]
    assert 0 < max(log.count("an aggregator has failed") for log in logs) <= 3 * SHARDS


@pytest.mark.campaign
def test_nothing_is_lost_on_links_that_drop_half_of_their_packets(
    local_sha256, tmp_path, namespaces
):
    from network import Network
    from network_cluster import NetworkCluster

    events = tmp_path / "events"
    # Leases of the preset `local` are shorter than the loss, so trainers may be replaced, too.
    with Network(tmp_path / "logs") as network:
        grid = NetworkCluster(
            network, BIN, tmp_path / "cluster", SHARDS, preset="local", lossy=True
        )
        grid.gridctl("train", TRAINER, *JOB, "--", *SCRIPT, "--events", events)
        network.limit(grid.workers, "20mbit")
        wait_for_round(events, 2)
        network.loss = 0.5
        time.sleep(LOSS_S)
        network.loss = 0.0
        wait_for_round(events, ROUNDS - 1)
        grid.gridctl("job", "wait", "links")
        assert network.dropped > 0
        check(grid.gridctl("job", "audit", "links"), local_sha256)
