"""Every row once, with real processes. The model itself counts the uses of each row."""

import time

import numpy as np
import pytest

POLLS_MAX = 3000
"""Ends a test that hangs."""
SCRIPT = """
import os, signal, sys, time
from pathlib import Path
import numpy as np
import raftgrid

marks = Path(sys.argv[1])
total = int(sys.argv[2])
gradients = int(sys.argv[3])
is_storm = sys.argv[4] == "storm"

def die_once(name):
    if not (marks / name).exists():
        (marks / name).touch()
        os.kill(os.getpid(), signal.SIGKILL)

job = raftgrid.init()
job.init_model({"uses": np.zeros(total)}, raftgrid.SGD(lr=gradients))
for step in job.rounds():
    uses = step.load()["uses"]
    rows = step.rows(total, 3, shuffle=is_storm)
    place = (step.round, step.shard)
    if is_storm and uses.max() - uses.min() > 1:
        (marks / "uneven").touch()
    if is_storm and place == (7, 1):
        die_once("before its push")
    while is_storm and step.round == 40 and not (marks / "go on").exists():
        (marks / "waiting").touch()
        time.sleep(0.05)
    step.push({"uses": -np.bincount(rows, minlength=total).astype(float)})
    if is_storm and place == (20, 2):
        die_once("after its push")
job.result({"uses": job.load_final()["uses"]})
"""


def submit(grid, folder, flags, *arguments):
    (folder / "script").mkdir()
    (folder / "script" / "count.py").write_text(SCRIPT)
    grid.run(
        "train",
        folder / "script" / "count.py",
        "--name",
        "count",
        *flags.split(),
        "--",
        folder,
        *arguments,
    )


def finish(grid):
    """Returns the uses of each row, and the audit."""
    grid.run("job", "wait", "count")
    for _ in range(POLLS_MAX):
        if result := grid.json("job", "describe", "count")["result"]:
            return np.array(result["uses"]), grid.json("job", "audit", "count")
        time.sleep(0.1)
    pytest.fail("no trainer has reported a result")


@pytest.mark.campaign
def test_each_row_is_used_once_in_each_epoch_whoever_dies_or_joins(cluster, tmp_path):
    grid = cluster(workers=3, slots=2)
    grid.run("dev", "kill", "worker-3")
    # More rounds than the ledger keeps: 110 rounds of 4 * 3 rows are 33 epochs.
    submit(grid, tmp_path, "--shards 4 --trainers 3 --rounds 110 --verify 0.2", 40, 4, "storm")
    while not (tmp_path / "waiting").exists():
        assert grid.json("job", "describe", "count")["phase"] != "failed"
        time.sleep(0.1)
    grid.run("dev", "restart", "worker-3")
    grid.run("dev", "kill", "worker-1")
    grid.run("dev", "kill", "leader")
    (tmp_path / "go on").touch()
    uses, audit = finish(grid)
    assert (tmp_path / "before its push").exists() and (tmp_path / "after its push").exists()
    assert uses.tolist() == [33] * 40 and not (tmp_path / "uneven").exists()
    assert audit["verified_from_round"] == 0 and audit["compared"] > 0 and audit["mismatches"] == 0
    epochs = [{"first": 0, "last": 32, "used": 40}]
    assert audit["rows"] == {
        "total": 40,
        "epochs": epochs,
        "verified": True,
        "fault": "",
    }
    assert "epochs 0-32: each of 40 rows used once" in grid.run("job", "audit", "count").stdout


@pytest.mark.campaign
def test_a_shard_that_misses_rounds_misses_no_row(cluster, tmp_path):
    grid = cluster(workers=3, slots=1)
    submit(grid, tmp_path, "--shards 3 --trainers 3 --rounds 30 --quorum 2", 10, 2, "calm")
    uses, audit = finish(grid)
    assert uses.sum() == 30 * 2 * 3
    for part in (uses[:4], uses[4:7], uses[7:]):
        assert part.tolist() == sorted(part, reverse=True) and part[0] - part[-1] <= 1
    by_audit = [
        each["used"]
        for each in audit["rows"]["epochs"]
        for _ in range(each["first"], each["last"] + 1)
    ]
    assert by_audit == [(uses > epoch).sum() for epoch in range(int(uses.max()))]
