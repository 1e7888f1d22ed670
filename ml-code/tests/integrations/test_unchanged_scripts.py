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

torch = pytest.importorskip("torch")
pytestmark = pytest.mark.processes

SCRIPT = Path(__file__).with_name("unchanged_scripts.py")


@pytest.fixture
def machines(tmp_path):
    require_mounts()
    made = Machines(tmp_path, "abc")
    yield made
    made.stop()


def under_torchrun(framework, dtype, checkpoint, folder):
    """Returns the output of three ranks on one disk, without raftgrid. They stop where the job was
    killed, because DDP sums its first gradient after each start in another order."""
    folder.mkdir()
    (folder / "gate").write_text("stop")
    ranks = ["--standalone", "--nproc-per-node=3"]
    words = [sys.executable, "-m", "torch.distributed.run", *ranks, SCRIPT, framework]
    variables = os.environ | {"DTYPE": dtype}
    subprocess.run([*words, "gate"], cwd=folder, env=variables, check=False)
    subprocess.run([*words, "no-gate", f"out/{checkpoint}"], cwd=folder, env=variables, check=True)
    return folder / "out"


def names_in(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def training_states(folder):
    """Returns the weights and the optimizer states of all checkpoints."""
    found = {}
    for path in folder.rglob("*"):
        name = str(path.relative_to(folder))
        if path.suffix == ".ckpt":
            saved = torch.load(path, weights_only=False)
            found[name] = [saved["state_dict"], saved["optimizer_states"][0]["state"]]
        elif path.stem == "optimizer":
            found[name] = torch.load(path)["state"]
        elif path.suffix in (".safetensors", ".distcp", ".txt"):
            found[name] = torch.frombuffer(bytearray(path.read_bytes()), dtype=torch.uint8)
    return found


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
    flags = ["--name", "job", "--nnodes", 3, "--set", f"task.env.DTYPE={dtype}"]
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
    expected = under_torchrun(framework, dtype, checkpoint, tmp_path / "plain")
    assert names_in(tmp_path / "out") == names_in(expected)
    states = training_states(expected)
    assert len(states) > 1
    torch.testing.assert_close(training_states(tmp_path / "out"), states, rtol=0, atol=0)
