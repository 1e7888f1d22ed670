"""`Trainer` and Lightning save at the notice of one machine, without a changed line."""

import re
import shutil
import signal
from pathlib import Path

import pytest
from dev_cluster import wait_until
from machines import Machines, require_mounts

pytest.importorskip("lightning")
pytestmark = [pytest.mark.processes, pytest.mark.campaign]

SCRIPT = Path(__file__).with_name("unchanged_scripts.py")
OWN_PROCESSES = """
import lightning, torch

class Line(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch, _):
        print(f"row {int(batch)} of rank {self.global_rank}\\n", end="", flush=True)
        return self.layer(batch).sum()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.001)

quietly = dict(logger=False, enable_checkpointing=False, enable_progress_bar=False)
ranks = dict(accelerator="cpu", strategy="ddp", devices=2, num_nodes=2)
trainer = lightning.Trainer(max_epochs=1, **ranks, **quietly)
trainer.fit(Line(), torch.utils.data.DataLoader(torch.arange(8.0)[:, None]))
"""


@pytest.fixture
def machines(tmp_path):
    require_mounts()
    made = Machines(tmp_path, "abc", flags=["--stop-grace", "5m"])
    yield made
    made.stop()


def steps_with_a_notice(machines, folder, framework, *flags):
    """Gives a notice to the machine of rank 0 before step 12. Returns the gate, and a function
    that returns the steps of rank 1."""
    grid = machines.grid
    (folder / "code").mkdir()
    gate = folder / "gate"
    gate.touch()
    flags += ("--name", "job", "--nnodes", 2, "--set", "task.env.DTYPE=float32")
    flags += ("--checkpoints", "out", "--resume-args", "{checkpoint}")
    grid.run("torchrun", "--detach", *flags, shutil.copy(SCRIPT, folder / "code"), framework, gate)

    def steps():
        log = grid.run("logs", "job", "--rank=1", "--no-follow", check=False).stdout
        return list(map(int, re.findall(r"step (\d+)\n", log)))

    wait_until(
        lambda: 12 in steps() and grid.json("job", "describe", "job")["checkpoints"]["newest"]
    )
    node = grid.json("task", "describe", "job/member-0")["node"]
    machines.processes[node].send_signal(signal.SIGTERM)
    return gate, steps


@pytest.mark.parametrize("framework", ["trainer", "lightning"])
def test_no_step_is_repeated_after_a_notice(machines, tmp_path, framework):
    settings = [f"--set=task.env.{it}" for it in ("SAVE_WITHIN_EPOCHS=1", "EVALUATION_STEPS=13")]
    gate, steps = steps_with_a_notice(machines, tmp_path, framework, *settings)
    wait_until(lambda: len(list(tmp_path.glob("[abc]/worker/homes/*/.raftgrid/notice"))) == 2)
    gate.unlink()
    machines.grid.run("job", "wait", "job")
    assert steps()[:20] == list(range(20))
    (restart,) = machines.grid.json("job", "describe", "job")["goodput"]["restarts"]
    assert "is leaving" in restart["cause"] and restart["ms"]["repeating"] == 0
    log = machines.grid.run("logs", "job", "--rank=1", "--no-follow").stdout
    assert log.count("evaluated after 13") == (framework == "trainer")


def test_lightning_starts_its_own_processes_in_a_plain_gang(machines, tmp_path):
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(OWN_PROCESSES)
    job = ["--type=python", "--name=job", "--set=gang.min=2"]
    machines.grid.run("job", "submit", *job, "--", script)
    machines.grid.run("job", "wait", "job")
    rows = re.findall(r"row (\d) of rank (\d)", machines.grid.run("job", "logs", "job").stdout)
    assert sorted(row for row, _ in rows) == list("01234567")
    assert {rank for _, rank in rows} == set("0123")
