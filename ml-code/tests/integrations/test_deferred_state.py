"""Deferred states and error feedback give the same bits with real processes, also after kills."""

import subprocess
import sys

SCRIPT = """
import os, signal, sys
from pathlib import Path
import numpy as np
import raftgrid

marks, defers, dies = Path(sys.argv[1]), "defer" in sys.argv, "die" in sys.argv

def die_once(name):
    if dies and not (marks / name).exists():
        (marks / name).touch()
        os.kill(os.getpid(), signal.SIGKILL)

job = raftgrid.init(rounds=12, num_shards=3)
job.init_model({"w": np.zeros((600, 512), np.float32)}, raftgrid.DiLoCo())
for step in job.rounds():
    weights = step.load()["w"]
    momentum = np.zeros_like(weights) if step.state is None else step.state
    momentum = momentum / 2 + weights - np.random.rand(*weights.shape).astype(np.float32)
    if step.is_replay:
        die_once("in a replay")
    if (step.round, step.shard) == (3, 1):
        die_once("before its push")
    after = {"w": weights - momentum / 8}
    result = step.push_delta(None, after, encoding="i4", error_feedback=True, state=momentum, defer_state=defers)
    if step.is_replay:
        (marks / f"replay {result.outcome.value}").touch()
    if (step.round, step.shard) == (8, 2):
        die_once("after its push")
job.load_final()
print(job.model_sha256)
"""


def test_deferred_states_and_kills_change_no_bit(cluster, tmp_path):
    grid = cluster(workers=2, slots=1)
    script = tmp_path / "script" / "train.py"
    script.parent.mkdir()
    script.write_text(SCRIPT)
    alone = subprocess.run([sys.executable, script, tmp_path], env=grid.environ, capture_output=True, check=True)
    expected = alone.stdout.decode().split()[-1]

    def train(name, verify, *words):
        """Returns the marks that the trainers left."""
        marks = tmp_path / name
        marks.mkdir()
        flags = ["--name", name, "--shards", 3, "--trainers", 2, "--rounds", 12, "--verify", verify]
        grid.run("train", script, *flags, "--watch", "--", marks, *words)
        audit = grid.json("job", "audit", name)
        assert (audit["model_sha256"], audit["mismatches"]) == (expected, 0), name
        return {mark.name for mark in marks.iterdir()}

    deaths = {"before its push", "after its push"}
    assert train("plain", 0.3, "die") == deaths
    assert train("deferred", 0.3, "defer", "die") == deaths | {"in a replay", "replay DUPLICATE"}
