"""Loops of other shapes with `raftgrid.Run`, and the mistakes that it finds."""

import pytest

pytest.importorskip("torch")

import copy
import itertools
import os
import random
from functools import partial
from pathlib import Path

import numpy as np
import plain_script
import torch
from forked_jobs import assert_same_files, fork, logged
from torch import nn
from torch.testing._internal.two_tensor import TwoTensor
from torch.utils.data import DataLoader, IterableDataset, random_split
from toy_training import Points, device, note, on_device, save_whole
from tqdm import tqdm

import raftgrid
from raftgrid import RaftgridError, ScriptRefused
from raftgrid.pytorch import _data, _parts
from raftgrid.pytorch._declared import Declared
from raftgrid.pytorch._files import Output
from raftgrid.selftest import _loop_checks
from raftgrid.selftest._folder_job import AFTER_END


def begin(**options):
    """Returns a run, its model, and a function that makes one update."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(3, 3), nn.BatchNorm1d(3), nn.Linear(3, 1)).to(device())
    optimizer = torch.optim.Adam(model.parameters(), 0.1)
    run = raftgrid.Run(model, optimizer, **{"every": 2, **options})

    def update():
        optimizer.zero_grad()
        loss = (model(torch.randn(4, 3).to(device())) - run.shard - 1).square().mean()
        loss.backward()
        optimizer.step()
        return loss.item()

    return run, model, update


def endless_with_break(_):
    run, model, update = begin()
    for step in run.batches(itertools.count()):
        if step % 5 == 0:
            run.sync()
            save_whole(model, f"step-{step}.pt")
        update()
        if step == 12:
            break
    run.sync()
    save_whole(model, "final.pt")


def two_phases_with_means(_):
    run, model, update = begin(outer=raftgrid.DiLoCo(), bits=4)
    before = run.mean(run.shard)
    for _ in run.epochs(2):
        update()
    for epoch in run.epochs(3):
        offset = run.mean(epoch + run.shard)
        for _ in run.batches(zip(range(4), "abcd")):
            loss = update()
        note("means.txt", before, offset, run.mean(loss))
    save_whole(model, "final.pt")


def updates_by_hand_with_average(_):
    torch.manual_seed(0)
    model = nn.Linear(3, 1)
    average = copy.deepcopy(model).requires_grad_(False).to(device())
    model.to(device())
    generator = np.random.default_rng(0)
    run = raftgrid.Run(model, every=2, average=average, generator=generator)
    for _ in run.batches(range(15)):
        model.weight.data += generator.random() * run.shard
        average.weight.lerp_(model.weight.data, 0.5)
    assert average.weight.min() > 1, "it has learned from shard 1"
    save_whole(average, "final.pt")


def two_models_and_a_loss_with_parameters(_):
    torch.manual_seed(0)
    models = [nn.Linear(3, 3).to(device()), nn.Linear(3, 1).to(device())]
    scale = torch.ones(()).to(device()).requires_grad_()
    optimizers = [torch.optim.Adam([*each.parameters(), scale], 0.1) for each in models]
    run = raftgrid.Run(models, optimizers, every=2)
    for _ in run.batches(range(15)):
        for optimizer in optimizers:
            optimizer.zero_grad()
            hidden = models[0](torch.randn(3).to(device()))
            (scale * models[1](hidden) - run.shard).square().backward()
            optimizer.step()
    save_whole(nn.ModuleList(models), "final.pt")
    torch.save(scale.cpu(), "scale.pt")


def counts_in_a_tensor_and_breaks_at_the_top(_):
    run, model, update = begin()
    count = run.state.setdefault("count", torch.zeros(1).to(device()))
    for step in run.batches(itertools.count()):
        if step == 12:
            break
        loss = update()
        count += 1
    run.sync()
    note("losses.txt", loss)
    note("count.txt", run.state["count"].item())
    save_whole(model, "final.pt")


def has_other_names_for_its_state(_):
    run, model, update = begin()
    run.state["best"] = model.state_dict()
    history = []
    run.state["history"] = history
    for _ in run.epochs(3):
        losses = []
        total = torch.zeros(())
        run.state.update(losses=losses, total=total)
        for _ in run.batches(range(5)):
            losses.append(update())
            total += losses[-1]
        history.append(sum(losses))
        run.state["best"] = copy.deepcopy(model.state_dict())
        note("losses.txt", history, total.item())
    save_whole(model, "final.pt")


class Numbers(IterableDataset):
    def __init__(self, seed=None):
        self.seed = seed

    def __iter__(self):
        return iter(random.Random(self.seed).sample(range(1, 1000), 21))


def reads_a_stream(_):
    run, model, update = begin()
    loader = DataLoader(run.shard_of(Numbers(seed=0)), batch_size=2)
    for _ in run.epochs(2):
        for batch in run.batches(loader):
            note("losses.txt", batch, update())
    save_whole(model, "final.pt")


def one_shard_is_much_longer(_):
    run, model, update = begin(every=1)
    for _ in run.epochs(2):
        for _ in run.batches(range(40 if run.shard else 2)):
            loss = update()
        note("losses.txt", loss)
    save_whole(model, "final.pt")


def another_shard_ends_first(_):
    run, model, update = begin()
    for _ in run.batches(range(6) if run.shard else itertools.count()):
        update()
        if run.shard and run.position == 4:
            run.sync()
            break
    save_whole(model, "final.pt")


@pytest.mark.parametrize(
    "script, kills",
    [
        (endless_with_break, [1, 4, 5]),
        (two_phases_with_means, [1, 3, 6, 8, 11]),
        (updates_by_hand_with_average, [3]),
        (two_models_and_a_loss_with_parameters, [3]),
        (counts_in_a_tensor_and_breaks_at_the_top, [2, 4]),
        (has_other_names_for_its_state, [5, 8]),
        (reads_a_stream, [2, 5]),
        (one_shard_is_much_longer, [20, 38, 40]),
        (another_shard_ends_first, [2]),
    ],
    ids=lambda it: getattr(it, "__name__", ""),
)
@pytest.mark.parametrize("place", ["cpu", pytest.param("device", marks=pytest.mark.campaign)])
def test_ordinary_loops_survive_kills_and_end_with_one_model(jobs, script, kills, place):
    script = on_device(script) if place == "device" else script
    calm = jobs.port(script, 2)
    assert_same_files(calm.folders[0], jobs.port(script, 2, [*kills, AFTER_END]).folders[0])
    for path in calm.folders[0].glob("losses.txt"):
        path.unlink()
    assert_same_files(calm.folders[0], calm.folders[1])


def test_a_while_loop_around_uneven_shards_ends_with_the_main_shard(jobs):
    def script(_):
        run, _, update = begin()
        while run.state.setdefault("steps", 0) < 15:
            for _ in run.batches(run.shard_of(range(9))):
                update()
                run.state["steps"] += 1

    jobs.port(script, 2, [4])


def only_main_takes_a_mean(_):
    run, _, update = begin()
    for _ in run.batches(range(4)):
        loss = update()
        if run.is_main:
            run.mean(loss)


def splits_without_seed(_):
    torch.seed()
    data, _ = random_split(Points(100), [80, 20])
    run, _, update = begin()
    for _ in run.batches(DataLoader(run.shard_of(data), batch_size=8)):
        update()


def resumes_by_itself(_):
    run, _, update = begin()
    shared = Path("../finished epochs")
    for _ in run.epochs(9 - (int(shared.read_text()) if shared.exists() else 0)):
        update()
        shared.write_text("2")


def resumes_its_steps_by_itself(_):
    run, _, update = begin()
    shared = Path("../finished steps")
    for step in run.batches(range(int(shared.read_text()) if shared.exists() else 0, 20)):
        update()
        shared.write_text(str(step + 1))


def only_main_evaluates_with_batches(_):
    run, _, update = begin()
    for _ in run.epochs(4):
        for _ in run.batches(range(2)):
            update()
        if run.is_main:
            list(run.batches(range(2)))


def has_another_shape(_):
    run = raftgrid.Run(nn.Linear(3, 1 + int(os.environ["RAFTGRID_JOB_SHARD"])))
    list(run.batches(range(4)))


def diverges(_):
    run, model, _ = begin()
    for _ in run.batches(range(4)):
        model[0].bias.data += float("nan")


def unfreezes_a_layer(_):
    model = nn.Sequential(nn.Linear(3, 3).requires_grad_(False), nn.Linear(3, 1))
    for _ in raftgrid.Run(model).batches(range(4)):
        model.requires_grad_(True)


def keeps_an_object(_):
    run, _, _ = begin()
    run.state["path"] = Path()
    list(run.batches(range(4)))


def shuffles_with_its_own_generator(_, workers=0):
    run, _, update = begin()
    for _ in run.batches(DataLoader(run.shard_of(Numbers()), num_workers=workers)):
        update()


def trains_another_model(_):
    model = nn.Linear(3, 1)
    run = raftgrid.Run(copy.deepcopy(model), every=2)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in run.batches(range(8)):
        model(torch.ones(3)).backward()
        optimizer.step()


def loads_the_restored_model(_):
    run, model, update = begin()
    done = 0
    if Path("last.pt").exists():
        done, weights = torch.load("last.pt")
        model.load_state_dict(weights)
    while done < 5:
        for _ in run.batches(range(4)):
            update()
        done += 1
        torch.save((done, model.state_dict()), "last.pt")


def ends_early_after_a_restart(_):
    run, _, update = begin()
    for _ in () if run.state else run.batches(range(9)):
        run.state["loss"] = update()


@pytest.mark.parametrize(
    "script, shards, words",
    [
        (only_main_takes_a_mean, 2, "shard 1 is at a sync between two batches, but shard 0"),
        (splits_without_seed, 2, "shard . starts with another data set"),
        (splits_without_seed, 1, "the data set differs after a restart"),
        (resumes_by_itself, 1, "remove the script's own resume"),
        (resumes_its_steps_by_itself, 1, "began at step 0, but now begins at"),
        (only_main_evaluates_with_batches, 2, "shard 1 ends another epoch than shard 0"),
        (has_another_shape, 2, "shard 1: .*don't fit the model"),
        (diverges, 1, "diverged in round 0"),
        (unfreezes_a_layer, 1, "trained_later"),
        (keeps_an_object, 1, "has a pathlib"),
        (shuffles_with_its_own_generator, 2, "the stream begins with another row"),
        (partial(shuffles_with_its_own_generator, workers=1), 2, "begins with another row"),
        (ends_early_after_a_restart, 1, "ended before it had reached the job's round"),
        (lambda _: begin(evry=5), 1, "`evry` is no option"),
    ],
)
def test_mistakes_are_refused_with_their_cause(jobs, script, shards, words):
    with pytest.raises(RaftgridError, match=words):
        jobs.port(script, shards, [2])


def test_an_own_resume_is_refused_also_if_its_file_has_the_restored_model(jobs):
    with pytest.raises(RaftgridError, match="remove the script's own resume"):
        jobs.port(loads_the_restored_model, 1, [4, 6])


def test_a_loop_that_trains_another_model_is_refused(jobs):
    with pytest.raises(RaftgridError, match="an optimizer trains other tensors"):
        jobs.port(trains_another_model, 2)


def replaces_its_optimizer(_):
    run, model, _ = begin()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in run.batches(range(4)):
        (model(torch.randn(4, 3)) - run.shard).square().mean().backward()
        optimizer.step()


def test_an_undeclared_optimizer_gets_one_warning(jobs):
    log = (jobs.port(logged(replaces_its_optimizer), 2).folders[1] / "log").read_text()
    assert log.count("pass a new optimizer to run.declare") == 1


def test_a_stream_in_one_order_gets_no_warning(jobs):
    assert (jobs.port(logged(reads_a_stream), 2).folders[0] / "log").read_text() == ""


@pytest.mark.parametrize(
    "forgets, words", [("", "equal bits"), ("best", "differ: best.pt"), ("optimizer", "The replay")]
)
def test_the_selftest_finds_forgotten_state(tmp_path, forgets, words):
    launch = partial(fork, partial(plain_script.script, True, forgets=forgets))
    verdict = _loop_checks.compare_with_kills(tmp_path, launch, 2)
    assert verdict.is_equal == (not forgets)
    assert words in " ".join(verdict.lines)
    assert verdict.lines[-1].endswith("--outputs best.pt --outputs final.pt")


@pytest.mark.parametrize("seed", [1, 2])
def test_the_selftest_compares_with_the_original_and_the_seed_counts(tmp_path, seed):
    port = partial(fork, partial(plain_script.script, True, seed=seed))
    original = partial(fork, partial(plain_script.script, False, seed=1))
    assert _loop_checks.compare_with_original(tmp_path, port, original).is_equal == (seed == 1)


def test_without_a_cluster_the_port_equals_the_original(jobs):
    alone = jobs.original(lambda _: plain_script.script(True))
    assert_same_files(jobs.original(plain_script.script), alone)


@pytest.mark.parametrize("shuffle, expected", [(False, [4, 5, 6]), (True, [1, 4, 7])])
def test_only_a_loader_that_shuffles_gets_interleaved_rows(shuffle, expected):
    loader = DataLoader(_data.split(list(range(10)), 1, 3), shuffle=shuffle)
    assert len(loader) == 3
    _data.arrange_for(loader)
    assert sorted(map(int, loader)) == expected


@pytest.mark.parametrize("read", [list, lambda rows: list(rows.indices)], ids=["rows", "indices"])
def test_a_script_that_has_read_all_its_rows_keeps_them(read):
    """It may have made the weights of a sampler from them."""
    rows = _data.split(list(range(10)), 1, 3)
    before = read(rows)
    _data.arrange_for(DataLoader(rows, shuffle=True))
    assert list(rows) == before


def test_links_in_an_output_come_back(tmp_path):
    output = Output(tmp_path / "old")
    (output.root / "step-3").mkdir(parents=True)
    (output.root / "step-3/model").write_text("weights")
    (output.root / "best").symlink_to(output.root / "step-3")
    Output(tmp_path / "new").restore(output.save())
    assert (tmp_path / "new/best/model").resolve() == tmp_path / "new/step-3/model"


def test_any_number_of_output_files_comes_back_and_a_log_goes_on(tmp_path):
    output = Output(tmp_path / "old")
    for folder in ("old", "new"):
        (tmp_path / folder).mkdir()
    for number in range(500):
        (output.root / str(number)).write_text(f"file {number}")
    with open(tmp_path / "new/7", "w") as log:
        Output(tmp_path / "new").restore(output.save())
        log.write(" goes on")
    assert len(list((tmp_path / "new").iterdir())) == 500
    assert (tmp_path / "new/7").read_text() == "file 7 goes on"


@pytest.mark.parametrize("name", ["../outside", "/outside", "link/outside"])
def test_a_stored_name_cannot_leave_its_output(tmp_path, name):
    (tmp_path / "out").mkdir()
    (tmp_path / "out/link").symlink_to(tmp_path)
    nothing = {"/times": {}, "/links": {}}
    as_file = {name: 0, "/times": {name: 0}}
    for parts in as_file, {"/links": {name: "target"}}, {"/links": {"best": name}}:
        hostile = {key: _parts.of_json(value) for key, value in (nothing | parts).items()}
        with pytest.raises(ScriptRefused, match="isn't below"):
            Output(tmp_path / "out").restore(_parts.pack(hostile))
    assert not (tmp_path / "outside").exists()


def test_a_resumed_script_can_change_its_learning_rate():
    def declare(rate):
        optimizer = torch.optim.SGD([torch.zeros(1)], rate)
        scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda epoch: 0.5**epoch)
        declared = Declared()
        declared.add("objects", [optimizer, scheduler])
        return declared, scheduler

    old, scheduler = declare(8.0)
    scheduler.step()
    new, scheduler = declare(2.0)
    new.load_state_dict(old.state_dict())
    assert scheduler.optimizer.param_groups[0]["lr"] == 1.0
    scheduler.step()
    assert scheduler.get_last_lr() == [0.5]


def has_a_tensor_subclass(_, trains_it=False, changes_it=False):
    """Libraries for quantized weights use such wrappers."""
    torch.manual_seed(0)
    model = nn.Linear(3, 1)
    model.base = nn.Parameter(TwoTensor(torch.ones(4), torch.ones(4)), requires_grad=trains_it)
    run = raftgrid.Run(model, every=2)
    for _ in run.batches(range(6)):
        model.weight.data += run.shard
        model.base.b.data[1] += changes_it
    torch.save(model.weight, "final.pt")


def test_a_frozen_tensor_subclass_works_and_a_trained_one_is_refused_by_name(jobs):
    assert_same_files(*jobs.port(has_a_tensor_subclass, 2, [1]).folders.values())
    with pytest.raises(RaftgridError, match="`base` is a TwoTensor.*requires_grad_"):
        jobs.port(has_a_tensor_subclass, 1, trains_it=True)
    with pytest.raises(RaftgridError, match="`base.b` has changed"):
        jobs.port(has_a_tensor_subclass, 1, changes_it=True)


def test_a_loader_inside_a_progress_bar_keeps_its_generator_and_its_workers(jobs):
    def script(ported):
        run, model, update = begin()
        generator = torch.Generator().manual_seed(0)
        workers = {"num_workers": 1, "persistent_workers": ported}
        loader = DataLoader(range(4), shuffle=True, generator=generator, **workers)
        for _ in range(3):
            for row in run.batches(tqdm(loader, disable=True)):
                note("rows.txt", row, update())
        save_whole(model, "final.pt")

    assert_same_files(jobs.original(script), jobs.port(script, 1, [3, 5]).folders[0])
