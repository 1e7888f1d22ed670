"""A script means on raftgrid what it meant before: a plain loop, `Trainer` and Lightning."""

import pytest

pytest.importorskip("torch")

import itertools
import json
import os
import subprocess
import sys

import lightning_script
import plain_script
import torch
import trainer_script
from forked_jobs import assert_same_files
from torch.utils.data import default_collate
from toy_training import Classifier, Points, batches_of

from raftgrid import RaftgridError
from raftgrid.selftest._folder_job import AFTER_END

SCRIPTS = {
    "plain": plain_script.script,
    "trainer": trainer_script.script,
    "lightning": lightning_script.script,
}
ROUNDING = {torch.float32: 1e-6, torch.bfloat16: 1e-2}
each_script = pytest.mark.parametrize("name", SCRIPTS)
each_dtype = pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16], ids=str)


@each_script
@each_dtype
def test_one_shard_with_kills_equals_the_script_before_the_port(jobs, name, dtype):
    port = jobs.port(SCRIPTS[name], 1, [1, 3, 4, 5, 7, AFTER_END], dtype=dtype)
    assert_same_files(jobs.original(SCRIPTS[name], dtype=dtype), port.folders[0])


@each_script
@each_dtype
def test_uneven_shards_with_kills_equal_their_calm_run_and_use_each_row_once(jobs, name, dtype):
    calm = jobs.port(SCRIPTS[name], 2, dtype=dtype, rows=49)
    victim = int(dtype == torch.float32)
    killed = jobs.port(SCRIPTS[name], 2, [2, 3, 5, AFTER_END], victim, dtype=dtype, rows=49)
    assert_same_files(calm.folders[victim], killed.folders[victim])
    rows = [
        row for folder in killed.folders.values() for batch in batches_of(folder) for row in batch
    ]
    assert sorted(rows) == sorted(3 * list(range(49)))


@each_script
@each_dtype
def test_a_sync_after_each_step_of_sgd_equals_the_mean_of_the_gradients(jobs, name, dtype):
    job = jobs.port(SCRIPTS[name], 2, dtype=dtype, every=1, sgd=True)
    torch.manual_seed(1)
    model = Classifier(dtype).eval()
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    data = Points(40)
    for first, second in zip(*map(batches_of, job.folders.values())):
        optimizer.zero_grad()
        model(**default_collate([data[row] for row in first + second]))["loss"].backward()
        optimizer.step()
    found = torch.load(job.folders[0] / "final.pt")
    torch.testing.assert_close(found, model.state_dict(), rtol=0, atol=ROUNDING[dtype])


DDP = """
import sys, torch
from torch.utils.data import default_collate
from toy_training import Classifier, Points, batches_of, save_whole
from pathlib import Path

torch.distributed.init_process_group("gloo")
data = Points(40)
for path in map(Path, sys.argv[1:]):
    dtype, *folders = torch.load(path)
    torch.manual_seed(1)
    model = torch.nn.parallel.DistributedDataParallel(Classifier(dtype).eval())
    optimizer = torch.optim.SGD(model.parameters(), 0.05)
    for rows in batches_of(Path(folders[torch.distributed.get_rank()])):
        optimizer.zero_grad()
        model(**default_collate([data[row] for row in rows]))["loss"].backward()
        optimizer.step()
    save_whole(model, path.with_suffix(".pt"))
torch.distributed.destroy_process_group()
"""


@pytest.mark.campaign
def test_a_sync_after_each_step_of_sgd_equals_ddp_under_torchrun(jobs, tmp_path):
    """Each rank gets the batches of one shard."""
    ports = {}
    for name, dtype in itertools.product(SCRIPTS, [torch.float32, torch.bfloat16]):
        folders = jobs.port(SCRIPTS[name], 2, dtype=dtype, every=1, sgd=True).folders
        path = tmp_path / f"{name}-{dtype.itemsize}"
        torch.save([dtype, *map(str, folders.values())], path)
        ports[path] = (dtype, torch.load(folders[0] / "final.pt"))
    (tmp_path / "ddp.py").write_text(DDP)
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    on_loopback = ["--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0", "--local-addr=127.0.0.1"]
    variables = {"GLOO_SOCKET_IFNAME": "lo", "PYTHONPATH": os.path.dirname(__file__)}
    command = [*torchrun, *on_loopback, tmp_path / "ddp.py", *ports]
    subprocess.run(command, env=os.environ | variables, check=True)
    for path, (dtype, found) in ports.items():
        expected = torch.load(path.with_suffix(".pt"))
        torch.testing.assert_close(found, expected, rtol=0, atol=ROUNDING[dtype])


def mask(rows):
    batch = default_collate(rows)
    return batch | {"x": batch["x"] * (torch.rand(batch["x"].shape) > 0.15)}


TRAPS = [
    ("plain", {"accumulation": 3, "noise": 0.1, "every": 2}),
    ("plain", {"generator": torch.Generator().manual_seed(3)}),
    ("plain", {"num_workers": 1, "noise": 0.1}),
    ("trainer", {"collator": mask, "noise": 0.1, "save_only_model": True}),
    ("trainer", {"dataloader_num_workers": 1, "noise": 0.1, "save_strategy": "best"}),
    ("trainer", {"gradient_accumulation_steps": 3, "every": 2, "eval_on_start": True}),
    ("trainer", {"eval_strategy": "epoch", "save_strategy": "epoch"}),
    ("trainer", {"streams": True, "max_steps": 25}),
    ("trainer", {"patience": 2}),
    ("lightning", {"accumulate_grad_batches": 3, "every": 2, "noise": 0.1}),
    ("lightning", {"val_check_interval": 5}),
    ("lightning", {"plateau": True, "patience": 2, "epochs": 9}),
    ("lightning", {"max_steps": 25}),
    ("lightning", {"accumulation": {0: 2}, "every": 2}),
]


@pytest.mark.parametrize(
    "name, options", TRAPS, ids=lambda it: it if it in list(SCRIPTS) else ",".join(it)
)
def test_one_shard_equals_the_original_at_each_trap_of_a_resume(jobs, name, options):
    port = jobs.port(SCRIPTS[name], 1, [3, 5, AFTER_END], **options)
    assert_same_files(jobs.original(SCRIPTS[name], **options), port.folders[0])


PERSISTENT = {"num_workers": 1, "persistent_workers": True}
PERSISTENT_IN_TRAINER = {f"dataloader_{name}": value for name, value in PERSISTENT.items()}


@pytest.mark.parametrize(
    "name, options",
    [
        ("plain", PERSISTENT),
        pytest.param("trainer", PERSISTENT_IN_TRAINER, marks=pytest.mark.campaign),
        pytest.param("lightning", {"loader": PERSISTENT}, marks=pytest.mark.campaign),
    ],
    ids=list(SCRIPTS),
)
def test_persistent_workers_end_with_each_pass(jobs, name, options):
    folder = jobs.port(SCRIPTS[name], 1, [6], **options).folders[0]
    without = json.loads(json.dumps(options).replace("true", "false"))
    assert_same_files(jobs.original(SCRIPTS[name], **without), folder)


@pytest.mark.parametrize("name", ["trainer", "lightning"])
def test_all_shards_stop_with_the_main_one_and_its_best_model_needs_no_output(jobs, name):
    calm = jobs.port(SCRIPTS[name], 2, epochs=50, patience=2)
    killed = jobs.port(
        SCRIPTS[name],
        2,
        [AFTER_END],
        outputs=["rows.txt", "evaluations.txt"],
        epochs=50,
        patience=2,
    )
    assert_same_files(calm.folders[0], killed.folders[0])
    assert len(batches_of(calm.folders[1])) <= len(batches_of(calm.folders[0])) + 3 < 30


@pytest.mark.parametrize("name", ["trainer", "lightning"])
def test_a_start_at_another_step_than_the_stored_one_is_refused(jobs, name):
    with pytest.raises(RaftgridError, match="begins at step 0.*run.checkpoint"):
        jobs.port(SCRIPTS[name], 1, [3], resumes=False)


def test_only_the_main_shard_logs_and_each_validates_the_jobs_model(jobs):
    main, other = jobs.port(lightning_script.script, 2).folders.values()
    logs = "lightning_logs/*/*.*"
    assert list(main.glob(logs)) and not list(other.glob(logs))
    assert (main / "evaluations.txt").read_text() == (other / "evaluations.txt").read_text()


def test_completions_that_grpo_uses_for_several_steps_survive_a_kill(jobs):
    class Generating(trainer_script.Trainer):
        generated = None

        def training_step(self, model, inputs, *args):
            if self.generated is None or self.state.global_step % 4 == 0:
                self.generated = mask([inputs])["x"][0]
            return super().training_step(model, inputs | {"x": self.generated}, *args)

    def script(ported):
        trainer_script.Trainer = Generating  # only in this fork
        trainer_script.TrainingArguments.steps_per_generation = 4
        trainer_script.script(ported)

    assert_same_files(jobs.original(script), jobs.port(script, 1, [2, 3]).folders[0])
