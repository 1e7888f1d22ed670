"""Hugging Face's Trainer with epochs, evaluations, early stopping and the best model."""

import os
import subprocess
import sys
from random import SystemRandom

import pytest
from dev_cluster import SOURCES
from test_resume import output, write

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers")
pytest.importorskip("accelerate")

from pytorch_loops import Network, Points, shift_of  # noqa: E402

import raftgrid  # noqa: E402
from raftgrid.huggingface import DataParallelCallback, DiLoCoCallback  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore")
SHIFTS = [1, 0, 3, 2, 5, 1, 1, 4, 2, 2, 999, 999]
"""Steps of each process. One gets none, and the last one comes after the job's end."""
BY_STEPS = dict(eval_strategy="steps", eval_steps=2, save_steps=2)
BY_EPOCHS = dict(eval_strategy="epoch", save_strategy="epoch")
BEST = dict(load_best_model_at_end=True, metric_for_best_model="score", greater_is_better=False)
FINAL = dict(load_best_model_at_end=False)
PLATEAU = dict(
    lr_scheduler_type="reduce_lr_on_plateau", lr_scheduler_kwargs={"patience": 0, "factor": 0.5}
)
STOPS = dict(**BEST, **PLATEAU, num_train_epochs=9, patience=3)
CASES = {
    "epochs": dict(num_train_epochs=2.5, **BY_EPOCHS, logging_strategy="epoch"),
    "steps": dict(max_steps=11, **BY_STEPS, eval_on_start=True),
    "early stop by steps": dict(**STOPS, **BY_STEPS),
    "early stop by epochs": dict(**STOPS, **BY_EPOCHS),
    "stream": dict(max_steps=17, data="stream", **BY_STEPS, **BEST),
    "stream with a length": dict(num_train_epochs=2, data="sized", **BY_EPOCHS),
}
SCORES = [5, 4, 6, 3, 7, 8, 9, 9, 9, 9, 9, 9]
"""Of the evaluations, in their order."""
KILLED = """
import os, signal, sys
from pathlib import Path
import torch
from transformers import EarlyStoppingCallback, GPT2Config, GPT2LMHeadModel
from transformers import Trainer, TrainerCallback, TrainingArguments, set_seed
from raftgrid.huggingface import DiLoCoCallback

class Die(TrainerCallback):
    def once(self, name):
        if len(sys.argv) > 1 and not Path(sys.argv[1], name).exists():
            Path(sys.argv[1], name).touch()
            os.kill(os.getpid(), signal.SIGKILL)

    def on_step_end(self, args, state, control, **_):
        if state.global_step == 10:
            self.once("in a round")

    def on_evaluate(self, args, state, control, **_):
        if control.should_training_stop:
            self.once("before the stop")

set_seed(0)
model = GPT2LMHeadModel(GPT2Config(vocab_size=200, n_positions=8, n_embd=32, n_layer=1, n_head=1))
rows = [{"input_ids": row, "labels": row} for row in torch.randint(200, (56, 8))]
settings = TrainingArguments(
    per_device_train_batch_size=4, num_train_epochs=20, learning_rate=0.01,
    lr_scheduler_type="reduce_lr_on_plateau",
    lr_scheduler_kwargs={"patience": 1}, eval_strategy="steps", eval_steps=3, save_steps=3,
    load_best_model_at_end=True, use_cpu=True, disable_tqdm=True, report_to="none",
)
callbacks = [EarlyStoppingCallback(4), Die()]
trainer = Trainer(
    model, settings, train_dataset=rows[:48], eval_dataset=rows[48:], callbacks=callbacks
)
trainer.add_callback(callback := DiLoCoCallback(trainer, every=3))
trainer.train()
losses = [each["eval_loss"] for each in trainer.state.log_history if "eval_loss" in each]
assert trainer.evaluate()["eval_loss"] == min(losses) == losses[-5]
assert trainer.state.best_global_step < 10
Path("result.txt").write_text(
    f"{losses} {trainer.lr_scheduler.get_last_lr()} {callback.job.model_sha256}"
)
"""


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.set_num_threads(1)


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        return map(Points().__getitem__, range(50))


class SizedStream(Stream):
    def __len__(self):
        return 50


class Scored(transformers.Trainer):
    """Its score doesn't depend on rounding. Its loss depends on a counter."""

    batches = 0

    def compute_loss(self, model, inputs, return_outputs=False, **_):
        self.batches += model.training
        outputs = model(**inputs)
        loss = outputs["loss"] * (1 + 0.01 * self.batches)
        return (loss, outputs) if return_outputs else loss

    def evaluation_loop(self, *args, **kwargs):
        output = super().evaluation_loop(*args, **kwargs)
        output.metrics["eval_score"] = SCORES[
            sum("eval_score" in each for each in self.state.log_history)
        ]
        return output


class Events(transformers.TrainerCallback):
    def __init__(self):
        self.seen = []

    def on_epoch_begin(self, args, state, control, **_):
        self.seen.append(("begin", state.global_step))

    def on_epoch_end(self, args, state, control, **_):
        self.seen.append(("end", state.global_step))


def train(add, dropout=0.0, data=None, patience=None, callbacks=(), **settings):
    """Returns what a script can see after `train`. An epoch has 13 batches, and 7 updates."""
    usual = dict(
        per_device_train_batch_size=4,
        gradient_accumulation_steps=2,
        learning_rate=0.02,
        logging_steps=3,
        train_sampling_strategy="random" if dropout else "sequential",
        prediction_loss_only=True,
        use_cpu=True,
        disable_tqdm=True,
        report_to="none",
    )
    network = Network(dropout)
    events = Events()
    callbacks = [
        events,
        *callbacks,
        *([transformers.EarlyStoppingCallback(patience)] if patience else []),
    ]
    rows = {"stream": Stream, "sized": SizedStream, None: Points}[data]()
    arguments = transformers.TrainingArguments(**{**usual, **settings})
    trainer = Scored(
        network, arguments, train_dataset=rows, eval_dataset=Points(), callbacks=callbacks
    )
    if add:
        trainer.add_callback(add(trainer))
    trainer.train()
    state = trainer.state
    names = ("step", "epoch", "loss", "eval_loss", "train_loss")
    return {
        "weights": {
            name: tensor.flatten().tolist() for name, tensor in network.state_dict().items()
        },
        "history": {
            name: [each[name] for each in state.log_history if name in each] for name in names
        },
        "evaluated": [each["step"] for each in state.log_history if "eval_loss" in each],
        "end": (state.global_step, state.max_steps, state.best_metric, state.best_global_step),
        "rate": trainer.optimizer.param_groups[0]["lr"],
        "events": events.seen,
        "patience": getattr(callbacks[-1], "early_stopping_patience_counter", None),
    }


def diloco(job, every=2, **options):
    return lambda trainer: DiLoCoCallback(trainer, every, job=job, **options)


def gradients(job):
    return lambda trainer: DataParallelCallback(trainer, job=job)


def in_shifts(callback, shifts, rounds=99, **settings):
    """Returns what the processes see that run until the job's end, and the job's model."""
    whole = raftgrid.init(rounds=rounds, num_shards=2)
    found = []
    for steps in shifts:
        job = shift_of(whole, steps)
        seen = train(callback(job), dropout=0.2, **settings)
        found += [{**seen, "model": job.model_sha256}] if steps == 999 else []
    assert whole._backend.has_ended() and found[0] == found[-1]
    return found[0]


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("mode", ["diloco", "gradients"])
def test_one_shard_does_what_the_trainer_alone_does(case, mode):
    job = raftgrid.init()
    every = 3 if "epoch" in CASES[case]["eval_strategy"] else 1
    found = train(
        diloco(job, every, outer=raftgrid.FedAvg()) if mode == "diloco" else gradients(job),
        **CASES[case],
    )
    expected = train(None, **CASES[case])
    for part in ("weights", "history"):
        assert found.pop(part) == {
            name: pytest.approx(it, abs=1e-4) for name, it in expected.pop(part).items()
        }
    assert found == expected


@pytest.mark.parametrize(
    "case, callback", [*((case, diloco) for case in CASES), ("early stop by steps", gradients)]
)
def test_all_processes_decide_the_same(case, callback):
    assert in_shifts(callback, [999], **CASES[case]) == in_shifts(callback, SHIFTS, **CASES[case])


def test_the_shards_share_an_epoch_and_evaluate_after_a_round():
    found = in_shifts(lambda job: diloco(job, every=3), [999], num_train_epochs=3, **BY_STEPS)
    assert found["events"] == [
        ("begin", 0),
        ("end", 4),
        ("begin", 4),
        ("end", 8),
        ("begin", 8),
        ("end", 12),
    ]
    assert (found["evaluated"], found["rate"]) == ([3, 4, 7, 8, 11, 12], 0)


def test_a_pause_for_an_evaluation_does_not_change_the_model():
    assert in_shifts(diloco, [999], **BY_STEPS)["model"] == in_shifts(diloco, [999])["model"]


def test_a_new_process_checks_a_stream_after_an_evaluation(monkeypatch):
    """The same bookmark lets it seek."""
    monkeypatch.setattr(
        Stream,
        "__iter__",
        lambda _: map(Points().__getitem__, SystemRandom().sample(range(50), 50)),
    )
    with pytest.raises(raftgrid.RaftgridError, match="a fixed seed"):
        in_shifts(diloco, [2, 999], rounds=2, max_steps=4, data="stream", **BY_STEPS)


def test_the_best_model_is_that_of_the_job_at_its_round():
    best = in_shifts(diloco, SHIFTS, **STOPS, **BY_STEPS)
    assert best["end"] == (14, 36, 3, 8)
    assert (
        best["weights"]
        == in_shifts(diloco, [999], rounds=4, **{**STOPS, **BY_STEPS, **FINAL})["weights"]
    )
    final = in_shifts(diloco, [999], **{**STOPS, **BY_STEPS, **FINAL})
    assert final["model"] == best["model"] and final["weights"] != best["weights"]


def test_the_best_model_has_no_frozen_weights():
    job = raftgrid.init()

    def freeze(trainer):
        trainer.model.layers[0].requires_grad_(False)
        return DiLoCoCallback(trainer, 2, job=job)

    train(freeze, **BY_STEPS, **BEST)
    files = job._trainer.loop_states.read(job._backend.final_loop_state())
    best = next(bytes(file) for name, file in files.items() if name.endswith("best_weights"))
    assert b"layers.4.weight" in best and b"layers.0.weight" not in best


def test_rounds_that_run_out_end_the_trainer_with_an_evaluation_and_a_warning(caplog):
    found = in_shifts(
        diloco, [3, 999, 999], rounds=3, **{**BY_STEPS, **BEST, "eval_steps": 4, "save_steps": 4}
    )
    assert (found["evaluated"], found["end"], found["events"][-1]) == (
        [4, 6],
        (6, 12, 4, 6),
        ("end", 6),
    )
    assert "after 6 steps, before the Trainer" in caplog.text


def test_a_callback_ends_an_epoch_and_the_job_in_the_middle_of_a_round():
    class Stop(transformers.TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            control.should_epoch_stop |= state.global_step == 1
            control.should_training_stop |= state.global_step == 4

    found = in_shifts(diloco, [1, 2, 999, 999], callbacks=[Stop()], **BY_STEPS)
    assert (found["events"], found["evaluated"]) == (
        [("begin", 0), ("end", 1), ("begin", 1), ("end", 4)],
        [3, 4],
    )


def test_a_private_job_keeps_its_metrics_out_of_the_rounds(monkeypatch):
    monkeypatch.setenv("RAFTGRID_PRIVATE", "1")
    job = raftgrid.init(num_shards=2)

    def callback(trainer):
        trainer.optimizer = torch.optim.SGD(trainer.model.parameters(), lr=0.01)
        trainer.lr_scheduler = torch.optim.lr_scheduler.StepLR(trainer.optimizer, 5)
        return DataParallelCallback(trainer, job=job)

    assert train(callback, **BY_STEPS)["end"][0] == 12
    files = job._trainer.loop_states.read(job._backend.final_loop_state())
    text = " ".join(files) + bytes(files["scalars"]).decode()
    assert "global_step" in text and "loss" not in text and "log_history" not in text
    with pytest.raises(raftgrid.RaftgridError, match="unset metric_for_best_model"):
        train(gradients(job), **BY_STEPS, **BEST)


@pytest.mark.campaign
def test_a_new_trainer_has_the_best_model_and_the_patience_of_a_killed_one(cluster, tmp_path):
    script = write(tmp_path / "code", KILLED)
    environ = {**os.environ, "RAFTGRID_NUM_SHARDS": "2", "PYTHONPATH": str(SOURCES)}
    alone = subprocess.run(
        [sys.executable, "-B", script], env=environ, capture_output=True, text=True
    )
    assert alone.returncode == 0, alone.stderr

    grid = cluster(workers=1, slots=1)
    flags = "--name best --shards 2 --trainers 1 --rounds 99 --outputs result.txt"
    grid.run("train", script, *flags.split(), "--", tmp_path)
    assert (
        output(grid, "best/outputs/result.txt", tmp_path) == (tmp_path / "result.txt").read_text()
    )
    assert (tmp_path / "in a round").exists() and (tmp_path / "before the stop").exists()
    assert grid.json("job", "describe", "best")["phase"] == "completed"
    assert grid.json("job", "audit", "best")["mismatches"] == 0
