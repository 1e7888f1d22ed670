"""Slices and large states give the bits of a run without a cluster, also after kills."""

import re
import subprocess
import sys
import time

import pytest
from dev_cluster import COMMAND_TIMEOUT_S

ROUNDS = 12
SHARDS = 3
SCRIPT = f"""
import os, signal, sys, time
from pathlib import Path
import numpy as np
import raftgrid

marks = Path(sys.argv[1])
words = sys.argv[2:]

def once(name):
    try:
        (marks / name).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True

def die_once(name):
    if "die" in words and once(name):
        os.kill(os.getpid(), signal.SIGKILL)

from raftgrid._trainer.workerd_backend import WorkerdBackend
keep_state = WorkerdBackend.keep_state

def lose_one_state(backend, name, state):
    if "die" in words and name.next_round >= 2 and not (marks / "with its state").exists():
        if backend._ask_for_steps(1000).rounds_committed >= name.next_round:
            die_once("with its state")
    keep_state(backend, name, state)

WorkerdBackend.keep_state = lose_one_state
job = raftgrid.init(rounds={ROUNDS}, num_shards={SHARDS})
job.init_model({{"w": np.zeros((600, 512), np.float32)}}, raftgrid.DiLoCo(), bits=8)
for step in job.rounds():
    weights = step.load()["w"]
    momentum = np.zeros_like(weights) if step.state is None else step.state
    noise = np.random.rand(*weights.shape).astype(np.float32)
    momentum = momentum / 2 + weights - noise * float(step.rows(1000, 7).mean())
    if step.is_replay:
        die_once("in a replay")
    if (step.round, step.shard) == (3, 1):
        die_once("before its push")
    if (step.round, step.shard) == (5, 1) and "wait" in words and once("waiting"):
        (marks / "node").write_text(job.node_id)
        while not (marks / "go on").exists():
            time.sleep(0.05)
    result = step.push_delta(None, {{"w": weights - momentum / 8}}, state=momentum)
    once(f"replay {{result.outcome.value}}" if step.is_replay else result.outcome.value)
    if (step.round, step.shard) == (8, 2):
        die_once("after its push")
job.load_final()
print(job.model_sha256)
"""


class Training:
    """A job with one shard for each of three workers."""

    def __init__(self, grid, folder):
        self.grid = grid
        self.marks = folder / "marks"
        self._script = folder / "script" / "train.py"
        self._script.parent.mkdir()
        self._script.write_text(SCRIPT)
        alone = subprocess.run(
            [sys.executable, self._script, folder],
            env=grid.environ,
            capture_output=True,
            check=True,
        )
        self._expected = alone.stdout.decode().split()[-1]
        self.marks.mkdir()

    def submit(self, aggregators, verify, *words):
        flags = [
            "--name",
            "job",
            "--shards",
            SHARDS,
            "--trainers",
            3,
            "--rounds",
            ROUNDS,
            "--verify",
            verify,
        ]
        if aggregators == "replicas":
            flags += ["--set", "train.norm_limit=1e18"]  # only they can enforce it
        self.grid.run("train", self._script, *flags, "--", self.marks, *words)

    def waiting_node(self):
        """Returns the worker of the trainer that waits in round 5."""
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        file = self.marks / "node"
        while not (file.exists() and file.read_text()):
            assert time.monotonic() < deadline, "no trainer reaches round 5"
            time.sleep(0.05)
        return file.read_text()

    def finish(self):
        """Checks the model and the audit. Returns the marks that the trainers left."""
        self.grid.run("job", "watch", "job")
        audit = self.grid.json("job", "audit", "job", "--recompute")
        assert (audit["model_sha256"], audit["mismatches"], audit["accepted"]) == (
            self._expected,
            0,
            ROUNDS * SHARDS,
        )
        return {mark.name for mark in self.marks.iterdir()}


@pytest.fixture
def training(cluster, tmp_path):
    return Training(cluster(workers=3, slots=1), tmp_path)


@pytest.mark.campaign
@pytest.mark.parametrize("aggregators, outcome", [("replicas", "ACCEPTED"), ("workers", "OFFERED")])
def test_replays_and_kills_of_trainers_change_no_bit(training, aggregators, outcome):
    training.submit(aggregators, 0.3, "die")
    marks = training.finish()
    assert marks >= {
        "before its push",
        "after its push",
        "in a replay",
        "replay DUPLICATE",
        outcome,
    }
    assert "replay MISMATCH" not in marks
    times = training.grid.json("job", "describe", "job")["all_rounds_ms"]
    assert set(times) == {"computing", "sending", "waiting", "summing", "storing"}
    assert re.search(
        r"mean round .*computing .*storing", training.grid.run("job", "describe", "job").stdout
    )


@pytest.mark.campaign
def test_a_gradient_whose_worker_is_killed_is_withdrawn_and_computed_again(training):
    training.submit("workers", 0, "wait")
    waiting = training.waiting_node()
    grid = training.grid

    def ledger():
        return grid.json("job", "audit", "job", "--contributions")["contributions"]

    deadline = time.monotonic() + COMMAND_TIMEOUT_S
    while not (
        offers := [
            it for it in ledger() if it["outcome"].upper() == "OFFERED" and it["node"] != waiting
        ]
    ):
        assert time.monotonic() < deadline, "no other worker holds a gradient of round 5"
    grid.run("dev", "kill", offers[0]["node"])
    leader = grid.leader()
    grid.run("dev", "kill", leader)
    (training.marks / "go on").touch()
    grid.run("dev", "restart", leader)
    training.finish()
    withdrawn = {
        (it["round"], it["shard"]) for it in ledger() if it["outcome"].upper() == "WITHDRAWN"
    }
    assert (offers[0]["round"], offers[0]["shard"]) in withdrawn


@pytest.mark.campaign
def test_a_trainer_that_is_drained_stores_its_state_first(training):
    training.submit("workers", 0, "wait")
    training.grid.run("node", "drain", training.waiting_node())
    assert not any(mark.startswith("replay") for mark in training.finish())
