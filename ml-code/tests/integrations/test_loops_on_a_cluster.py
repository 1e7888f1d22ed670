"""`raftgrid.Run`, `Trainer` and Lightning with real replicas and workers."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import wait_until

torch = pytest.importorskip("torch")

HERE = Path(__file__).parent
EXAMPLES = HERE.parents[1] / "examples/pytorch"
MAIN = """
import ast, importlib, os, signal, sys
from pathlib import Path
import toy_training, torch

options = ast.literal_eval(sys.argv[2])
mark = options.pop("mark", None)
dies_at = options.pop("dies_at", None)
puts = options.pop("puts", False)
if options.pop("has_own_rows", False):
    options["rows"] = 40 + int(os.environ["RAFTGRID_TASK"][-1])
if options.pop("has_large_states", False):
    importlib.import_module("raftgrid._generated.wire_limits").SMALL_STATE_BYTES_MAX = 0
batches = []

def before_forward(module, _):
    if isinstance(module, toy_training.Classifier) and module.training:
        batches.append(None)
        if puts == "with its own handler":
            sys.excepthook = sys.__excepthook__
        if puts:
            torch.zeros(2).put_(torch.tensor([0]), torch.ones(1))
        if len(batches) == dies_at and os.environ["RAFTGRID_TASK"].endswith("0"):
            os.kill(os.getpid(), signal.SIGKILL)
        if mark and len(batches) == 5 and not Path(mark).exists():
            Path(mark).touch()
            os.kill(os.getpid(), signal.SIGKILL)

torch.nn.modules.module.register_module_forward_pre_hook(before_forward)
importlib.import_module(sys.argv[1] + "_script").script(options.pop("ported", True), **options)
"""


class Trainings:
    """Submits the scripts of this folder to a cluster."""

    def __init__(self, grid, folder):
        self.grid = grid
        self.folder = folder
        self.mark = str(folder / "killed")
        """With the option `mark`, the script kills itself once."""
        self.script = folder / "code/train.py"
        self.script.parent.mkdir()
        self.script.write_text(MAIN)
        for path in [*HERE.glob("*_script.py"), HERE / "toy_training.py"]:
            shutil.copy(path, self.script.parent)

    def train(self, name, *flags, kind="plain", **options):
        flags = ["--name", name, "--outputs", "final.pt", *flags]
        self.grid.run("train", self.script, *flags, "--", kind, repr(options))
        return self.wait(name)

    def resume(self, name, *words):
        self.grid.run("job", "resume", name, *words)
        return self.wait(name)

    def wait(self, name):
        self.grid.run("job", "watch", name, check=False)
        return self.grid.json("job", "describe", name)

    def assert_output_equals(self, job, folder):
        assert job["phase"] == "completed", job["reason"]
        path = self.folder / f"{job['job']}.pt"
        self.grid.run("artifact", "get", f"{job['job']}/outputs/final.pt", path)
        torch.testing.assert_close(
            torch.load(path), torch.load(folder / "final.pt"), rtol=0, atol=0
        )


@pytest.fixture
def trainings(shared_cluster, tmp_path):
    return Trainings(shared_cluster, tmp_path)


def test_a_loop_pauses_at_its_limit_gets_more_epochs_and_survives_a_kill(trainings, jobs):
    from plain_script import script

    options = dict(syncs_at_end=True, has_large_states=True)
    job = trainings.train("parts", "--shards", 2, "--rounds", 5, **options)
    assert (job["phase"], job["rounds_committed"]) == ("paused", 5), job["reason"]
    assert trainings.resume("parts", "--rounds", 99)["phase"] == "completed"
    job = trainings.resume("parts", "--", "plain", {"epochs": 4, "mark": trainings.mark})
    trainings.assert_output_equals(job, jobs.port(script, 2, epochs=4).folders[0])
    assert Path(trainings.mark).exists()
    assert trainings.grid.json("job", "audit", "parts")["reproducible"] == "yes"


@pytest.mark.campaign
@pytest.mark.parametrize("delay", [0, 2])
def test_only_the_first_restart_replays_on_purpose_and_none_changes_a_bit(trainings, jobs, delay):
    from plain_script import script

    options = dict(rows=96, epochs=2, delay=delay)
    job = trainings.train(f"restarts-{delay}", "--shards", 2, dies_at=12, **options)
    trainings.assert_output_equals(job, jobs.port(script, 2, **options).folders[0])
    audit = trainings.grid.json("job", "audit", job["job"])
    assert job["tasks"][0]["attempt"] >= 3
    assert job["tasks"][1]["attempt"] == 2, "it restarts once, to verify the first round"
    assert (audit["reproducible"], audit["compared"]) == ("yes", 2)
    here = ["--trust", "--python", sys.executable]
    trainings.grid.run("job", "replay", job["job"], "--round", 2, "--shard", 1, *here)


@pytest.mark.campaign
def test_forgotten_state_pauses_the_job_at_its_first_restart(trainings):
    job = trainings.train("forgets", mark=trainings.mark, forgets="optimizer", every=2)
    assert job["phase"] == "paused" and "repeated round 1 with another result" in job["reason"]
    assert trainings.resume("forgets")["phase"] == "completed"
    assert trainings.grid.run("job", "audit", "forgets", check=False).returncode == 3


@pytest.mark.campaign
def test_trainers_with_different_data_are_refused_before_the_first_round(trainings):
    job = trainings.train("other-data", "--shards", 2, has_own_rows=True)
    assert (job["phase"], job["rounds_committed"]) == ("failed", 0)
    assert "starts with another data set" in job["reason"]


@pytest.mark.campaign
def test_a_job_says_what_its_shards_mean_and_that_one_has_no_slot(trainings):
    grid = trainings.grid
    said = grid.run("train", trainings.script, "--name", "wide", "--shards", 3, "--", "plain", {})
    assert "an epoch has 1/3 of its steps" in said.stdout + said.stderr
    wait_until(lambda: "slots" in grid.json("job", "describe", "wide")["waits"])
    grid.run("job", "cancel", "wide")


def test_a_refusal_is_not_retried(trainings):
    job = trainings.train("refused", "--shards", 2, "--trainers", 1)
    assert job["phase"] == "failed" and "leave out --trainers" in job["reason"]
    assert job["tasks"][0]["attempt"] == 1


@pytest.mark.campaign
@pytest.mark.parametrize("name, puts", [("put", True), ("handled", "with its own handler")])
def test_an_operation_without_a_deterministic_kernel_is_named_and_runs(trainings, name, puts):
    assert trainings.train(name, puts=puts)["phase"] == "completed"
    audit = trainings.grid.json("job", "audit", name)
    assert "put_, which has no deterministic kernel" in audit["reproducible_reason"]


@pytest.mark.campaign
def test_a_branch_and_a_return_end_with_the_same_model(trainings):
    whole = trainings.train("whole", "--shards", 2)
    branch = trainings.train("branch", "--shards", 2, "--from", "whole@3")
    back = trainings.resume("whole", "--from-round", 2)
    assert {(job["phase"], job["model_sha256"]) for job in (branch, back)} == {
        ("completed", whole["model_sha256"])
    }


@pytest.mark.campaign
@pytest.mark.parametrize(
    "kind, options",
    [
        (
            "trainer",
            {"lr_scheduler_type": "constant", "load_best_model_at_end": False, "eval_steps": 5},
        ),
        ("lightning", {}),
    ],
    ids=["trainer", "lightning"],
)
def test_a_finished_training_gets_more_epochs(trainings, jobs, kind, options):
    script = pytest.importorskip(f"{kind}_script").script
    assert trainings.train(kind, kind=kind, epochs=2, **options)["phase"] == "completed"
    job = trainings.resume(kind, "--", kind, {"epochs": 4, **options})
    trainings.assert_output_equals(job, jobs.original(script, epochs=4, **options))


@pytest.mark.campaign
@pytest.mark.parametrize(
    "name, options",
    [
        ("trainer-ddp", {}),
        ("trainer-fsdp", {"fsdp": True, "fsdp_config": {"auto_wrap_policy": "NO_WRAP"}}),
        ("lightning-ddp", {"devices": 2}),
        ("lightning-fsdp", {"devices": 2, "mesh": (2, 1)}),
    ],
)
def test_two_ranks_with_a_kill_equal_the_original_under_torchrun(trainings, name, options):
    kind = name.partition("-")[0]
    job = trainings.train(name, "--processes", 2, kind=kind, mark=trainings.mark, **options)
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    on_loopback = ["--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0", "--local-addr=127.0.0.1"]
    subprocess.run(
        [*torchrun, *on_loopback, trainings.script, kind, repr({"ported": False, **options})],
        env=trainings.grid.environ | {"GLOO_SOCKET_IFNAME": "lo"},
        cwd=trainings.folder,
        check=True,
    )
    trainings.assert_output_equals(job, trainings.folder)
    assert Path(trainings.mark).exists()


@pytest.mark.campaign
@pytest.mark.parametrize("name", ["plain", "trainer", "lightning_module"])
def test_an_example_learns(shared_cluster, name):
    flags = ["--name", f"example-{name}", "--shards", 2, "--watch"]
    shared_cluster.run("train", EXAMPLES / f"{name}.py", *flags)
    assert shared_cluster.json("job", "describe", f"example-{name}")["result"]["test_loss"] < 2.6
