"""What ports of public scripts have found, as far as no other file tests it."""

import pytest

pytest.importorskip("torch")

import copy
import os
import sys
from functools import partial
from pathlib import Path

import lightning
import lightning_script
import torch
import trainer_script
from forked_jobs import assert_same_files, fork, logged
from test_run import begin
from torch.utils.data import DataLoader
from toy_training import Classifier, Points, batches_of, note, save_whole
from tqdm import trange
from transformers import Trainer, TrainerCallback, TrainingArguments
from transformers.integrations import integration_utils

import raftgrid
from raftgrid import RaftgridError
from raftgrid.huggingface import attach
from raftgrid.lightning import Rounds
from raftgrid.selftest import _loop_checks


def rows_of(job):
    return [[row for batch in batches_of(it) for row in batch] for it in job.folders.values()]


def test_a_trainer_keeps_its_evaluations_if_they_are_closer_than_its_syncs(jobs):
    main, other = jobs.port(trainer_script.script, 2, every=500, eval_steps=1).folders.values()
    evaluations = (main / "evaluations.txt").read_text()
    assert [int(line.split()[0]) for line in evaluations.splitlines()] == list(range(1, 16))
    assert evaluations == (other / "evaluations.txt").read_text()


def test_a_trainer_that_repeats_each_batch_trains_on_all_rows(jobs):
    """GRPO gets each batch several times, and generates from the first copy."""

    class Repeating(Trainer):
        def get_train_dataloader(self):
            firsts = range(0, len(self.train_dataset), 4)
            batches = [list(range(first, first + 4)) for first in firsts for _ in range(2)]
            return DataLoader(self.train_dataset, batch_sampler=batches)

    def script(ported):
        trainer_script.Trainer = Repeating  # only in this fork
        trainer_script.script(ported, epochs=1, gradient_accumulation_steps=2)

    first_copies = [batches_of(folder)[::2] for folder in jobs.port(script, 2).folders.values()]
    rows = [row for batches in first_copies for batch in batches for row in batch]
    assert sorted(rows) == list(range(40))


def test_a_hidden_state_goes_on_in_the_next_rows_and_a_schedule_ends(jobs):
    def script(_):
        model = Classifier()
        optimizer = torch.optim.SGD(model.parameters(), 1.0)
        run = raftgrid.Run(model, optimizer, every=2)
        loader = DataLoader(run.shard_of(Points(40)), batch_size=4)
        scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, len(loader))
        run.declare(scheduler=scheduler)
        for batch in run.batches(loader):
            model(**batch)["loss"].backward()
            optimizer.step()
            scheduler.step()
        assert scheduler.get_last_lr() == [0]

    assert rows_of(jobs.port(script, 2, [1])) == [list(range(20)), list(range(20, 40))]


def resumes_from_its_snapshot(_, loads="never"):
    torch.manual_seed(0)
    model = torch.nn.Linear(3, 1)
    path = Path("../snapshot")
    saved = torch.load(path) if loads != "never" and path.exists() else {"epochs": 0}
    if loads == "before Run" and saved["epochs"]:
        model.load_state_dict(saved["model"])
    run = raftgrid.Run(model, every=2)
    if loads == "after Run" and saved["epochs"]:
        model.load_state_dict(saved["model"])
    for epoch in range(saved["epochs"], 5):
        for _ in run.batches(range(6)):
            model.weight.data += 1
        torch.save({"model": model.state_dict(), "epochs": epoch + 1}, path)


@pytest.mark.parametrize("loads", ["before Run", "after Run"])
def test_a_script_that_would_skip_its_finished_epochs_twice_is_refused(jobs, loads):
    with pytest.raises(RaftgridError, match="skip the finished epochs again: loop over run.epochs"):
        jobs.port(resumes_from_its_snapshot, 1, [8], loads=loads)


def test_an_outer_loop_without_a_resume_of_its_own_makes_all_its_updates(jobs):
    job = jobs.port(resumes_from_its_snapshot, 1, [8])
    assert len(job.ledger.contributions(14)) == 1 and not job.ledger.contributions(15)


def test_only_one_process_of_a_trainer_is_the_main_one(jobs):
    class Tracker(TrainerCallback):
        def on_step_end(self, args, state, control, **_):
            if state.is_world_process_zero:
                Path("tracked").touch()

    def script(ported):
        trainer_script.EarlyStoppingCallback = lambda *_: Tracker()  # only in this fork
        trainer_script.script(ported, epochs=1)

    folders = jobs.port(script, 2).folders.values()
    assert [(folder / "tracked").exists() for folder in folders] == [True, False]


def test_only_the_main_shard_has_the_trackers_of_report_to(jobs):
    class Tracker(TrainerCallback):
        def on_step_end(self, *_, **__):
            Path("tracked").touch()

    def script(ported):
        integration_utils.INTEGRATION_TO_CALLBACK["tracker"] = Tracker  # only in this fork
        trainer_script.script(ported, epochs=1, report_to="tracker")

    folders = jobs.port(script, 2).folders.values()
    assert [(folder / "tracked").exists() for folder in folders] == [True, False]


def fits(_, has_another_module=False, **loader_options):
    """Each rank has its own rows already."""
    model = lightning_script.Module(torch.float32, sgd=True, plateau=False)
    run = Rounds(copy.deepcopy(model) if has_another_module else model)
    loader = DataLoader(Points(8, seed=int(os.environ.get("RANK", 0))), batch_size=4)
    options = {"devices": int(os.environ.get("WORLD_SIZE", 1)), "logger": False}
    trainer = lightning.Trainer(max_epochs=1, callbacks=[run], **lightning_script.QUIET, **options)
    trainer.fit(model, run.loader(loader, **loader_options))
    assert trainer.global_step == 2


def test_lightning_fits_only_the_declared_module(jobs):
    with pytest.raises(RaftgridError, match="fit has another module"):
        jobs.port(fits, 1, has_another_module=True)


def test_lightning_does_not_split_the_rows_of_a_rank_again(jobs):
    with pytest.raises(RaftgridError, match="use_distributed_sampler=False"):
        jobs.port(fits, 1, ranks=2)
    jobs.port(fits, 1, ranks=2, use_distributed_sampler=False)


def test_only_rank_0_of_shard_0_is_the_main_process(jobs):
    def script(_):
        run = raftgrid.Run(torch.nn.Linear(1, 1))
        if run.is_main:
            Path(f"../main-{run.shard}-{os.environ['RANK']}").touch()

    root = jobs.port(script, 2, ranks=2).folders[0].parent
    assert [path.name for path in root.glob("main-*")] == ["main-0-0"]


def test_a_trainer_averages_the_parameters_of_its_loss(jobs):
    """The `SoftmaxLoss` of sentence-transformers has a layer that the model lacks."""

    def script(_):
        torch.manual_seed(0)
        model = Classifier()
        scale = torch.nn.Parameter(torch.ones(()))

        class Scaled(Trainer):
            def compute_loss(self, model, inputs, **_):
                return scale * model(**inputs)["loss"]

        optimizer = torch.optim.Adam([*model.parameters(), scale])
        args = TrainingArguments("out", per_device_train_batch_size=4, use_cpu=True)
        trainer = Scaled(model, args, train_dataset=Points(40), optimizers=(optimizer, None))
        trainer.train(resume_from_checkpoint=attach(trainer, every=3).checkpoint)
        assert scale != 1
        torch.save(scale, "scale.pt")

    main, other = jobs.port(script, 2, [2]).folders.values()
    assert torch.load(main / "scale.pt") == torch.load(other / "scale.pt")


def slices(run, rows):
    return (rows[first : first + 2] for first in run.batches(range(0, len(rows), 2)))


def next_of_an_iterator(run, rows):
    iterator = iter(DataLoader(rows, 2))
    return (batch for _, batch in run.batches((step, next(iterator)) for step in range(6)))


def two_loaders(run, rows):
    return map(sum, run.batches(zip(DataLoader(rows, 2, True), DataLoader(rows, 2, True))))


def progress_bar(run, rows):
    return (rows[2 * step : 2 * step + 2] for step in run.batches(trange(6, disable=True)))


@pytest.mark.parametrize("loop", [slices, next_of_an_iterator, two_loaders, progress_bar])
def test_common_loops_keep_their_bits(jobs, loop):
    def script(_):
        run, model, update = begin()
        for batch in loop(run, torch.arange(12)):
            note("losses.txt", batch, update())
        save_whole(model, "final.pt")

    assert_same_files(jobs.original(script), jobs.port(script, 1, [2]).folders[0])


def counts_in_a_closure(is_declared):
    run, model, update = begin()
    count = 0

    def next_count():
        nonlocal count
        count += 1
        return run.position + 1 if is_declared else count

    for _ in run.batches(range(12)):
        update()
        model[2].bias.data += next_count()
    save_whole(model, "final.pt")


def has_an_object_of_a_library(is_declared):
    """An environment or a replay buffer."""
    run, model, update = begin()
    generator = torch.Generator().manual_seed(0)
    if is_declared:
        run.declare(generator=generator)
    for _ in run.batches(range(12)):
        update()
        model[2].bias.data += torch.rand((), generator=generator)
    save_whole(model, "final.pt")


@pytest.mark.parametrize("script", [counts_in_a_closure, has_an_object_of_a_library])
@pytest.mark.parametrize("is_declared", [False, True])
def test_a_replay_finds_state_that_is_not_declared(tmp_path, script, is_declared):
    launch = partial(fork, partial(script, is_declared))
    verdict = _loop_checks.compare_with_kills(tmp_path, launch, 1)
    assert ("equal bits" if is_declared else "The replay") in " ".join(verdict.lines)


def test_a_shard_that_reaches_a_sync_with_another_shape_is_named(jobs):
    def script(_):
        run, model, _ = begin()
        for step in run.batches(range(6)):
            if run.shard == 1 and step == 3:
                model[2] = torch.nn.Linear(3, 2)

    with pytest.raises(RaftgridError, match="shard 1: the model has changed its shape: .*`2\\."):
        jobs.port(script, 2)


def test_a_shard_that_stops_because_another_has_ended_says_so(jobs):
    def script(_):
        run, _, update = begin()
        for step in run.batches(range(99)):
            update()
            if run.shard == 1 and step == 2:
                break

    main = jobs.port(logged(script), 2).folders[0]
    assert "shard 0 stops with the model of round 2" in (main / "log").read_text()


def test_a_function_can_take_the_batches_in_the_place_of_their_loader():
    """PyTorch's mnist prints `len(train_loader.dataset)`."""
    batches = raftgrid.Run(Classifier()).batches(DataLoader(Points(40), batch_size=4))
    assert (len(batches), len(batches.dataset), batches.batch_size) == (10, 40, 4)


@pytest.mark.parametrize(
    "script, option", [(trainer_script.script, "output_dir"), (lightning_script.script, "dirpath")]
)
def test_a_folder_with_the_time_in_its_name_keeps_the_best_model(jobs, script, option):
    """The examples of sentence-transformers have such names. The best model is an early one."""

    def with_new_name(ported):
        early_best = {"greater_is_better": True} if option == "output_dir" else {}
        script(ported, **{option: f"out/{os.getpid()}"}, **early_best)

    folder = jobs.port(with_new_name, 1, [7], outputs=["out"]).folders[0]
    original = jobs.original(with_new_name)
    torch.testing.assert_close(*(torch.load(it / "final.pt") for it in (folder, original)))
    assert "False" not in (folder / "best.txt").read_text()


KEEPER = """
class Keeper(Base):
    best = 9
    def on_epoch_end(self, *_, **__):
        if score() < self.best:
            self.best = score()
            torch.save(self.best, "best.pt")
"""


@pytest.mark.parametrize("script", [trainer_script, lightning_script])
def test_a_callback_that_would_forget_its_best_is_refused(jobs, tmp_path, script):
    def with_keeper(ported):
        main = sys.modules["__main__"]  # only in this fork
        main.__file__ = str(tmp_path / "train.py")
        main.Base = TrainerCallback if script is trainer_script else lightning.Callback
        exec(KEEPER, vars(main))
        script.EarlyStopping = lambda *_, **__: main.Keeper()
        script.EarlyStoppingCallback = script.EarlyStopping
        script.script(ported, epochs=1)

    (tmp_path / "train.py").write_text(KEEPER)
    with pytest.raises(RaftgridError, match="train.py, line 3: a crash would reset `self.best`"):
        jobs.port(with_keeper, 1)
