"""Loops that end early, and the random numbers that no state has."""

import pytest

pytest.importorskip("torch")

import copy
import itertools
import os
import random
import sys
from functools import partial
from pathlib import Path

import torch
from forked_jobs import assert_same_files, fork
from test_run import begin
from torch import nn
from torch.utils.data import DataLoader, Dataset, IterableDataset
from toy_training import note, save_whole

import raftgrid
from raftgrid import RaftgridError
from raftgrid._tensors import nested_values, pytree, tensor_file
from raftgrid.pytorch import _generators
from raftgrid.pytorch._job_seed import JobSeed
from raftgrid.selftest._folder_job import FolderJob


class Enough(Exception):
    pass


def by_break(run, update):
    for step in run.batches(itertools.count()):
        update()
        if step == 4:
            break


def by_islice(run, update):
    for _ in itertools.islice(run.batches(range(99)), 5):
        update()


def by_exception(run, update):
    try:
        for step in run.batches(itertools.count()):
            update()
            if step == 4:
                raise Enough
    except Enough:
        pass


USES = {
    "state_dict": lambda model: model.state_dict()["0.weight"],
    "forward": lambda model: model.eval()(torch.ones(1, 3)),
    "compiled": lambda model: torch.compile(model.eval(), backend="eager")(torch.ones(1, 3)),
    "attribute": lambda model: model[2].weight * 1,
    "deepcopy": lambda model: copy.deepcopy(model)[0].weight * 1,
}


@pytest.mark.parametrize(
    "leave, use",
    [(by_islice, "forward"), (by_exception, "forward"), *((by_break, use) for use in USES)],
)
def test_leaving_a_loop_in_any_way_is_like_a_sync_behind_it(jobs, leave, use):
    def script(_, syncs):
        run, model, update = begin()
        leave(run, update)
        if syncs:
            run.sync()
        note("used.txt", USES[use](model).tolist(), type(model[0].weight) is nn.Parameter)
        save_whole(model, "final.pt")

    left = jobs.port(script, 2, [1], syncs=False)
    assert_same_files(left.folders[0], left.folders[1])
    assert_same_files(left.folders[0], jobs.port(script, 2, syncs=True).folders[0])


@pytest.mark.parametrize("syncs", [False, True])
def test_the_shards_stay_together_if_only_one_uses_its_model_after_a_break(jobs, syncs):
    def script(_):
        run, model, update = begin()
        for _ in run.epochs(3):
            by_break(run, update)
            if run.is_main:
                model.state_dict()
            if syncs:
                run.sync()
            note("means.txt", run.mean(run.shard))
        save_whole(model, "final.pt")

    assert_same_files(*jobs.port(script, 2, [5]).folders.values())


def counts_its_updates(end):
    model = nn.Linear(1, 1, bias=False)
    nn.init.zeros_(model.weight)
    run = raftgrid.Run(model, every=5)
    for step in run.batches(range(99)):
        model.weight.data += 1
        if step == 7:
            end(model)


def test_a_script_that_exits_in_its_loop_gives_the_job_all_its_updates(jobs):
    job = jobs.port(lambda _: counts_its_updates(lambda _: sys.exit(0)), 2)
    model, _ = job.ledger.get("model", 2)
    assert tensor_file.from_bytes(model)["weight"].item() == 8


def runs_out_of_memory(model):
    raise MemoryError


@pytest.mark.parametrize("fail", [lambda _: sys.exit(3), runs_out_of_memory])
def test_a_crash_ends_no_round_also_if_a_handler_saves_the_model(jobs, fail):
    def script(_):
        run, model, update = begin(every=5)
        try:
            for step in run.batches(range(99)):
                update()
                if step == 7:
                    fail(model)
        finally:
            save_whole(model, "crashed.pt")

    job = FolderJob(jobs.new_folder(), partial(fork, partial(script, True)), 1, ())
    with pytest.raises(RaftgridError, match="failed with exit code"):
        job.run()
    assert job.ledger.contribution(0, 0) and not job.ledger.contribution(1, 0)


def test_ranks_must_sync_themselves_if_they_use_their_model_after_a_break(jobs):
    def script(_):
        torch.manual_seed(0)
        model = nn.Linear(1, 1)
        run = raftgrid.Run(model)
        by_break(run, lambda: model.weight.data.add_(run.shard))
        model.state_dict()

    with pytest.raises(RaftgridError, match="call run.sync.. on all ranks"):
        jobs.port(script, 2, ranks=2)


class Shuffled(IterableDataset):
    def __iter__(self):
        for block in torch.randperm(4).tolist():
            yield from random.sample(range(10 * block, 10 * block + 10), 10)


@pytest.mark.parametrize("workers", [0, 1])
def test_the_shards_have_each_row_of_a_stream_that_shuffles_itself(jobs, workers):
    def script(_):
        run, model, update = begin()
        torch.manual_seed(run.shard)
        random.seed(os.getpid())
        loader = DataLoader(run.shard_of(Shuffled()), 4, num_workers=workers)
        for epoch in run.epochs(2):
            for rows in run.batches(loader):
                update()
                note(f"rows-{epoch}.txt", *rows.tolist())
        save_whole(model, "final.pt")

    calm = jobs.port(script, 2).folders
    texts = [
        [Path(it, f"rows-{epoch}.txt").read_text() for it in calm.values()] for epoch in (0, 1)
    ]
    assert [sorted(map(int, " ".join(it).split())) for it in texts] == [list(range(40))] * 2
    assert texts[0] != texts[1]
    assert_same_files(calm[0], jobs.port(script, 2, [4]).folders[0])


class Augmented(Dataset):
    def __len__(self):
        return 4

    def __getitem__(self, row):
        return torch.rand(())


def test_a_kill_changes_no_number_of_persistent_workers(jobs):
    def script(_):
        run, model, update = begin()
        loaders = [DataLoader(Augmented(), num_workers=1, persistent_workers=True) for _ in "ab"]
        for _ in run.epochs(3):
            for batch in run.batches(loaders[0]):
                note("numbers.txt", batch.item(), update())
            note("numbers.txt", sum(loaders[1]).item())
        save_whole(model, "final.pt")

    assert_same_files(jobs.port(script, 1).folders[0], jobs.port(script, 1, [3]).folders[0])


def test_a_kill_loses_no_undeclared_file_of_the_loop(jobs):
    def script(_):
        run, model, update = begin()
        Path("download").write_text(str(os.getpid()))
        for epoch in run.epochs(5):
            for _ in run.batches(range(2)):
                note("losses.txt", update())
            if epoch == 0:
                save_whole(model, "best.pt")
        assert Path("download").read_text() == str(os.getpid()), "it is in no state"

    calm, killed = (jobs.port(script, 1, kills, outputs=()).folders[0] for kills in ([], [3]))
    assert_same_files(calm, killed)


@pytest.mark.parametrize("is_declared", [True, False])
def test_a_scheduler_must_be_declared(jobs, tmp_path, is_declared):
    source = f"""
import torch, raftgrid
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
scheduler = torch.optim.lr_scheduler.MultiStepLR(optimizer, [1])
run = raftgrid.Run(model, optimizer, scheduler if {is_declared} else None)
for _ in run.batches(range(2)):
    optimizer.step()
"""

    def script(_):
        sys.modules["__main__"].__file__ = str(tmp_path / "train.py")
        exec(source, {})

    (tmp_path / "train.py").write_text(source)
    if is_declared:
        jobs.port(script, 1)
    else:
        with pytest.raises(RaftgridError, match="line 5: a crash would reset this scheduler"):
            jobs.port(script, 1)


def test_the_seed_of_a_job_reaches_the_loop_and_its_loader():
    def draws(job_seed):
        torch.manual_seed(0)
        loader = DataLoader(range(20), 20, True, generator=torch.Generator().manual_seed(0))
        seed = JobSeed(job_seed)
        seed.apply_to_loop({})
        seed.apply_to_loader(loader)
        return torch.rand(()).item(), next(iter(loader)).tolist()

    assert draws(1) == draws(1)
    assert all(len(set(map(str, each))) == 3 for each in zip(draws(0), draws(1), draws(2)))


def test_the_generators_of_all_cards_are_restored(monkeypatch):
    class Cards:
        current = 1
        get_rng_state_all = None
        device_count = staticmethod(lambda: 2)

        def current_device(self):
            return self.current

        def get_rng_state(self, index=None):
            return self.states[self.current if index is None else index]

        def set_rng_state(self, state, index=None):
            self.states[self.current if index is None else index] = state

    cards = Cards()
    cards.states = [torch.tensor([0]), torch.tensor([1])]
    monkeypatch.setattr(_generators.gpu_copies, "gpu_kind", lambda: "cuda")
    monkeypatch.setattr(torch, "get_device_module", lambda _: cards)
    stored = _generators.capture({})
    cards.states = [None, None]
    _generators.restore(stored, {})
    assert cards.states == [0, 1]


def test_a_state_keeps_the_bits_of_bfloat16():
    state = {"momentum": torch.randn(2, 3).bfloat16().T, "step": torch.tensor(2.5).bfloat16()}
    loaded, _ = nested_values.unpack(bytes(nested_values.to_file(state, {})))
    torch.testing.assert_close(loaded, state, rtol=0, atol=0)


def test_a_load_overwrites_the_tensors_of_any_tree():
    weight = torch.zeros(2, requires_grad=True)
    tree = {"layers": [{"w": weight}]}
    loaded = pytree.fill(tree, {"layers.0.w": torch.ones(2).numpy()})
    assert weight.tolist() == [1, 1] and loaded["layers"][0]["w"] is weight
