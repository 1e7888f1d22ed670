"""A script for torchrun that loses all its machines ends with the bits of torchrun itself."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import wait_until
from machines import Machines, require_mounts

pytest.importorskip("torch")
pytestmark = pytest.mark.processes

SCRIPT = Path(__file__).with_name("unchanged_scripts.py")


@pytest.fixture
def machines(tmp_path):
    require_mounts()
    made = Machines(tmp_path)
    yield made
    made.stop()


def under_torchrun(framework, dtype, folder):
    """Returns the final weights of two ranks on one disk, without raftgrid and without a fault."""
    folder.mkdir()
    ranks = ["--standalone", "--nproc-per-node=2"]
    words = [sys.executable, "-m", "torch.distributed.run", *ranks, SCRIPT, framework, "no-gate"]
    subprocess.run(words, cwd=folder, env=os.environ | {"DTYPE": dtype}, check=True)
    return (folder / "out/final.txt").read_text()


@pytest.mark.parametrize(
    ("framework", "checkpoint"),
    [
        ("fsdp", "step-10"),
        pytest.param("trainer", "checkpoint-10", marks=pytest.mark.campaign),
        pytest.param("accelerate", "step-10", marks=pytest.mark.campaign),
        pytest.param("lightning", "step-10.ckpt", marks=pytest.mark.campaign),
    ],
)
@pytest.mark.parametrize("dtype", ["float32", pytest.param("bfloat16", marks=pytest.mark.campaign)])
def test_the_bits_are_those_of_torchrun(machines, tmp_path, framework, checkpoint, dtype):
    grid = machines.grid
    (tmp_path / "code").mkdir()
    script = shutil.copy(SCRIPT, tmp_path / "code")
    gate = tmp_path / "gate"
    gate.touch()
    flags = ["--name", "job", "--nnodes", 2, "--set", f"task.env.DTYPE={dtype}"]
    resume = ["--checkpoints", "out", "--resume-args", "{checkpoint}"]
    grid.run("torchrun", "--detach", *flags, *resume, script, framework, gate)

    def has_checkpoint():
        job = grid.json("job", "describe", "job")
        assert job["phase"] in ("running", "waiting"), grid.run("job", "logs", "job").stdout
        return job["checkpoints"]["newest"] == checkpoint

    wait_until(has_checkpoint)
    machines.replace()
    gate.unlink()
    grid.run("job", "wait", "job")
    log = grid.run("task", "logs", "job/member-1").stdout
    assert re.findall(r"step (\d+)\n", log.rpartition("starts again")[2])[0] == "10"
    grid.run("artifact", "get", "job/checkpoints", tmp_path / "out")
    expected = under_torchrun(framework, dtype, tmp_path / "plain")
    assert (tmp_path / "out/final.txt").read_text() == expected
