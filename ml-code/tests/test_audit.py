"""The audit of old rounds and of a faulty machine, on a cluster of real processes."""

import json

import pytest
from dev_cluster import wait_until

pytestmark = pytest.mark.processes

SCRIPT = """
import sys, numpy as np, raftgrid
job = raftgrid.init()
job.init_model({"w": np.zeros(2, np.float32)}, raftgrid.SGD(lr=0.1))
for step in job.rounds():
    step.rows(1000, 4)
    gradient = np.array([3, 4], np.float32)
    if job.node_id in sys.argv and step.round >= 5:
        gradient.view(np.uint32)[0] ^= 1
    if "random" in sys.argv:
        gradient += np.random.default_rng().random(2, np.float32)
    step.push({"w": gradient}, metrics={"loss": step.round + 0.5})
"""


@pytest.fixture
def script(tmp_path):
    path = tmp_path / "code/train.py"
    path.parent.mkdir()
    path.write_text(SCRIPT)
    return path


def test_the_audit_reaches_each_round_and_each_acknowledgement(shared_cluster, script):
    grid = shared_cluster
    grid.run("train", script, "--name", "long", "--shards", 2, "--trainers", 1, "--rounds", 200)
    grid.run("job", "wait", "long")
    wait_until(lambda: any(it["kind"] == "ledger" for it in grid.json("artifact", "ls", "--all")))
    shard = grid.json("job", "audit", "long", "--round", 3)["shards"][1]
    assert (shard["node"], shard["loss"], shard["norm"]) == ("worker-1", 3.5, 5.0)
    assert shard["rows"] == {"first": 12, "count": 4}

    (acks,) = grid.folder.rglob("acks.jsonl")
    audit = grid.json("job", "audit", "long", "--acks", acks)
    assert audit["verified_from_round"] == 0 and audit["acks"]["in_ledger"] >= 400
    first = json.loads(acks.read_text().splitlines()[0])
    other = script.with_name("acks.jsonl")
    for change, words in [({"digest": "00"}, "round 0 shard"), ({"job": "other"}, "not checked")]:
        other.write_text(json.dumps(first | change) + "\n")
        failed = grid.run("job", "audit", "long", "--acks", other, check=False)
        assert failed.returncode == 1 and words in failed.stderr


def test_a_worker_that_flips_one_bit_is_named_and_a_random_script_blames_none(cluster, script):
    grid = cluster(workers=3, slots=1)
    sizes = ["--shards", 3, "--trainers", 3, "--rounds", 1_000_000, "--verify", 1]

    def blamed_nodes(name, verdict):
        grid.run("train", script, "--name", name, *sizes, "--", name)
        wait_until(lambda: verdict in grid.run("job", "audit", name, check=False).stdout)
        grid.run("job", "cancel", name)
        done = grid.run("-o", "json", "job", "audit", name, check=False)
        assert done.returncode == 3
        return [it["node"] for it in json.loads(done.stdout)["faulty_nodes"]]

    assert blamed_nodes("worker-2", "is faulty") == ["worker-2"]
    assert blamed_nodes("random", "three computations all differ") == []


STATEFUL_SCRIPT = """
import numpy as np, raftgrid
job = raftgrid.init()
job.init_model({"w": np.zeros(2, np.float32)}, raftgrid.SGD(lr=0.1))
for step in job.rounds():
    count = step.state or 0
    next_count = count + (2 if job.node_id == "worker-2" else 1)
    step.push({"w": np.full(2, count, np.float32)}, state=next_count)
"""


def test_no_node_is_blamed_for_a_state_that_another_has_corrupted(cluster, script):
    grid = cluster(workers=3, slots=1)
    script.write_text(STATEFUL_SCRIPT)
    sizes = ["--shards", 3, "--trainers", 3, "--rounds", 40, "--verify", 1]
    grid.run("train", script, "--name", "counts", *sizes)
    grid.run("job", "wait", "counts")
    audit = json.loads(grid.run("-o", "json", "job", "audit", "counts").stdout)
    assert audit["faulty_nodes"] == []
