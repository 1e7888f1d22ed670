"""Loops as people write them: epochs, validation, counters, best models, and all kinds of data.

Each loop runs in one process, and in shifts of processes that begin anywhere. All must give the
same model and the same variables.
"""

import collections
import copy
import functools
import inspect
import itertools
import random

import numpy as np
import pytest

torch = pytest.importorskip("torch")

from pytorch_loops import shift_of  # noqa: E402
from torch import nn  # noqa: E402
from torch.utils import data  # noqa: E402

import raftgrid  # noqa: E402

pytestmark = pytest.mark.filterwarnings("ignore")
X = torch.randn(50, 3, generator=torch.Generator().manual_seed(1))
ROWS = data.TensorDataset(X, X.sum(1, keepdim=True))
SHIFTS = [1, 0, 3, 2, 5, 1, 1, 4, 999, 999]
"""Steps of each process. One gets none, and the last one comes after the job's end."""
BLOCKS = {"diloco": functools.partial(raftgrid.DiLoCo, every=3), "gradients": raftgrid.DataParallel}


def network(rate=0.05):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(3, 8), nn.Tanh(), nn.Dropout(0.1), nn.Linear(8, 1))
    return model, torch.optim.AdamW(model.parameters(), lr=rate)


def update(model, optimizer, x, y):
    loss = nn.functional.mse_loss(model(x), y)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    return loss


@torch.no_grad()
def validate(model):
    model.eval()
    return sum(nn.functional.mse_loss(model(x), y).item() for x, y in data.DataLoader(ROWS, 25))


def plain(value):
    if isinstance(value, nn.Module):
        return plain(value.state_dict())
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return list(map(plain, value))
    return value.tolist() if torch.is_tensor(value) else value


def in_shifts(script, shifts, rounds=99, shards=2):
    """Returns what the last process returns, and the job's model. The one before must return the
    same."""
    whole = raftgrid.init(rounds=rounds, num_shards=shards)
    found = []
    for steps in shifts:
        job = shift_of(whole, steps)
        found.append(
            (plain(script(job)), job.model_sha256)
            if whole._backend.has_ended() or steps > 99
            else script(job)
        )
    assert len(shifts) == 1 or found[-1] == found[-2], (
        "a process that starts after the job's end differs"
    )
    return found[-1]


def same_in_all_processes(script, **sizes):
    alone = in_shifts(script, [999], **sizes)
    assert alone == in_shifts(script, SHIFTS, **sizes)
    return alone[0]


class Stopper:
    def __init__(self):
        self.best = float("inf")
        self.waited = 0

    def is_done(self, loss):
        self.best, self.waited = (
            (loss, 0) if loss < self.best - 0.2 else (self.best, self.waited + 1)
        )
        return self.waited == 2


def train_epoch(model, optimizer, loader, epoch):
    model.train()
    losses = []
    for number, (x, y) in enumerate(loader):
        losses.append((epoch, number, update(model, optimizer, x, y).item()))
    assert len(losses) == len(loader)
    return losses


@pytest.mark.parametrize("block", BLOCKS)
def test_the_code_after_an_epoch_decides_the_same_in_all_processes(block):
    def script(job):
        model, optimizer = network()
        plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, patience=0, threshold=0.5)
        loader = data.DataLoader(ROWS, 4, shuffle=True)
        stopper = Stopper()
        history = collections.defaultdict(list)
        best_weights = None
        best_model = None
        with BLOCKS[block](model, optimizer, job=job):
            for epoch in range(1, 40):
                history["train"] += train_epoch(model, optimizer, loader, epoch)
                history["valid"].append(loss := validate(model))
                plateau.step(loss)
                if stopper.is_done(loss):
                    break
                if not stopper.waited:
                    best_weights = copy.deepcopy(model.state_dict())
                    best_model = copy.deepcopy(model)
        return history, optimizer.param_groups[0]["lr"], best_weights, best_model, validate(model)

    history, rate, best_weights, best_model, final = same_in_all_processes(script, rounds=999)
    epochs = len(history["valid"])
    assert 2 < epochs < 39 and rate < 0.05 and best_weights == best_model
    assert [row[:2] for row in history["train"]] == [
        [epoch + 1, at] for epoch in range(epochs) for at in range(7)
    ]
    assert history["valid"][-1] == final != history["valid"][0]


def test_the_code_after_an_epoch_runs_once_and_each_row_is_used_once(capsys):
    model, optimizer = network()
    with raftgrid.DiLoCo(model, optimizer, every=2, job=raftgrid.init(num_shards=3)) as run:
        for _ in range(11):
            for (x,) in data.DataLoader(data.TensorDataset(torch.arange(50.0)), 8, shuffle=True):
                print("rows", *x.int().tolist())
                update(model, optimizer, X, X[:, :1])
            print("end")
    *epochs, _ = capsys.readouterr().out.split("end\n")
    rows = [
        [int(row) for line in text.splitlines() if "rows" in line for row in line.split()[1:]]
        for text in epochs
    ]
    assert len(set(map(tuple, rows))) == 11 and all(set(each) == set(range(50)) for each in rows)
    assert (run.global_step, len(run.job._backend.metrics)) == (33, 22), (
        "the default of 20 rounds doesn't end it"
    )


def test_rounds_that_run_out_end_the_epoch_and_the_loop():
    def script(job):
        model, optimizer = network()
        loader = data.DataLoader(ROWS, 4)
        losses = []
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job):
            while True:
                model.train()
                for x, y in loader:
                    update(model, optimizer, x, y)
                losses.append(validate(model))
        return losses, validate(model)

    losses, final = same_in_all_processes(script, rounds=11)
    assert len(losses) == 4 and losses[-1] == final


def test_a_loop_with_its_own_counter_rate_and_prefetched_batch():
    def script(job):
        model, optimizer = network()
        generator = np.random.default_rng(0)

        def get_batch():
            rows = torch.from_numpy(generator.integers(50, size=4))
            return X[rows], X[rows].sum(1, keepdim=True)

        (x, y) = get_batch()
        number = 0
        losses = {}
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job) as run:
            for _ in run.steps():
                optimizer.param_groups[0]["lr"] = 0.1 / (1 + number)
                if number % 6 == 0:
                    losses[number] = validate(model)
                    model.train()
                if number == 30:
                    break
                update(model, optimizer, x, y)
                x, y = get_batch()
                number += 1
        return [losses.get(each) for each in range(0, 30, 6)], number, validate(model)

    losses, number, final = same_in_all_processes(script)
    assert number == 30 and final < losses[-1] < losses[0]


def test_the_shards_keep_their_own_hidden_states():
    seen = collections.defaultdict(list)
    note = seen.__getitem__  # raftgrid would restore a variable with the dict

    def script(job):
        model, optimizer = network()
        hidden = torch.zeros(4, 3)
        with raftgrid.DiLoCo(model, optimizer, every=1, job=job) as run:
            for x, y in run.batches(data.DataLoader(ROWS, 4, drop_last=True)):
                hidden = hidden + x
                note(run.step.shard).append(hidden)
                update(model, optimizer, hidden, y)

    in_shifts(script, [999], rounds=3)
    del seen
    assert torch.equal(note(1)[-1], X[1:9:2] + X[9:17:2] + X[17:25:2])
    same_in_all_processes(script, rounds=12)


def test_a_hidden_state_ends_with_its_epoch_also_in_a_shard_with_fewer_batches():
    def script(job):
        model, optimizer = network()
        batches = raftgrid.split(list(data.DataLoader(ROWS, 10)), job)
        with raftgrid.DataParallel(model, optimizer, job=job) as run:
            for _ in range(3):
                hidden = torch.zeros(10, 3)
                for x, y in batches:
                    assert run.global_step % 3 or not hidden.any()
                    hidden = hidden + x
                    update(model, optimizer, hidden, y)

    same_in_all_processes(script)


@pytest.mark.parametrize("block", BLOCKS)
def test_a_moving_average_has_one_value(block):
    def script(job):
        model, optimizer = network()
        average = torch.optim.swa_utils.AveragedModel(
            model, multi_avg_fn=torch.optim.swa_utils.get_ema_multi_avg_fn(0.9)
        )
        by_hand = [each.detach().clone() for each in model.parameters()]
        with BLOCKS[block](model, optimizer, job=job) as run:
            for x, y in run.batches(data.DataLoader(ROWS, 4, shuffle=True)):
                update(model, optimizer, x, y)
                average.update_parameters(model)
                for mean, parameter in zip(by_hand, model.parameters()):
                    mean.data.lerp_(parameter.data, 0.1)
        return average, by_hand

    average, by_hand = same_in_all_processes(script, rounds=12)
    assert average["n_averaged"] == (36 if block == "diloco" else 12) and by_hand[0] != plain(
        network()[0][0].weight
    )


def test_end_epoch_keeps_the_round_and_break_loses_it(caplog):
    def script(job, breaks=False):
        model, optimizer = network()
        count = 0
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job) as run:
            for _ in run.epochs(["a", "b", "c", "d"]):
                for x, y in data.DataLoader(ROWS, 4):
                    update(model, optimizer, x, y)
                    count += 1
                    if count == 25 and breaks:
                        break
                    if count == 25:
                        run.end_epoch()
                if count == 25:
                    break
        return run.global_step

    assert same_in_all_processes(script) == 25 and "are lost" not in caplog.text
    in_shifts(functools.partial(script, breaks=True), [999])
    assert "after 1 updates of a round, which are lost" in caplog.text


class Meter:
    def __init__(self):
        self.count = 0


Score = collections.namedtuple("Score", "epoch loss")


def with_phases(model, optimizer, loaders, block):
    best = None
    scores = []
    with block:
        for epoch in range(4):
            for phase in ["train", "valid"]:
                model.train(phase == "train")
                for x, y in loaders[phase]:
                    if phase == "train":
                        update(model, optimizer, x, y)
            scores.append(Score(epoch, validate(model)))
            best = model.state_dict() if epoch == 0 else best
    return best, [each.loss for each in scores]


def with_lazy_meters_and_late_training_mode(model, optimizer, loaders, block):
    meters = collections.defaultdict(Meter)
    uses = np.zeros(20_000)
    with block:
        for _ in pytest.importorskip("tqdm").tqdm(range(4)):
            for x, y in loaders["train"]:
                model.train()
                update(model, optimizer, x, y)
                meters["loss"].count += 1
                uses[7] += 1
            validate(model)
    assert not meters or meters["loss"].count == uses[7]
    return uses[7]


def with_decisions_before_the_batches(model, optimizer, loaders, block):
    rates = [0.1, 0.05, 0.02, 0.01, 0.005]
    count = 0
    with block:
        for _ in range(9):
            if count >= 23:
                break
            optimizer.param_groups[0]["lr"] = rates.pop(0)
            rows = []
            for _ in range(50):
                rows.append(random.randrange(50))
            assert len(set(rows)) > 20
            for x, y in data.DataLoader(data.Subset(ROWS, rows), 4):
                update(model, optimizer, x, y)
                count += 1
    return count, rates


@pytest.mark.parametrize(
    "loop",
    [with_phases, with_lazy_meters_and_late_training_mode, with_decisions_before_the_batches],
)
def test_the_shapes_of_public_scripts(loop):
    def script(job):
        model, optimizer = network()
        loaders = {
            "train": data.DataLoader(ROWS, 4, shuffle=True),
            "valid": data.DataLoader(ROWS, 25),
        }
        return loop(model, optimizer, loaders, raftgrid.DiLoCo(model, optimizer, every=3, job=job))

    same_in_all_processes(script)


def test_a_counter_may_begin_as_an_attribute_of_its_class():
    class Counter:
        batches = 0

    def script(job):
        (model, optimizer) = network()
        counter = Counter()
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job):
            for x, y in data.DataLoader(ROWS, 4):
                counter.batches += 1
                update(model, optimizer, x * counter.batches, y)
        return counter.batches

    assert same_in_all_processes(script) == 7


@pytest.mark.parametrize("first", [1, torch.ones(())], ids=["number", "tensor"])
def test_a_shard_does_not_see_an_attribute_that_another_shard_has_created(first):
    class Counter:
        def next(self):
            self.batches = getattr(self, "batches", 0) + first
            return self.batches

    def script(job):
        (model, optimizer) = network()
        counter = Counter()
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job):
            for x, y in data.DataLoader(ROWS, 4):
                update(model, optimizer, x * counter.next(), y)

    same_in_all_processes(script)


def test_a_new_process_refuses_an_object_that_an_earlier_epoch_has_made(caplog):
    def script(job):
        (model, optimizer) = network()
        criterion = nn.MSELoss()
        with raftgrid.DiLoCo(model, optimizer, every=9, job=job):
            for epoch in range(4):
                if epoch == 1:
                    criterion = nn.L1Loss()
                    nn.init.zeros_(model[0].bias)
                for x, y in data.DataLoader(ROWS, 4):
                    criterion(model(x), y).backward()
                    optimizer.step()

    with pytest.raises(raftgrid.RaftgridError, match="has created `criterion`"):
        in_shifts(script, [6, 999])
    assert "changes weights between two epochs" in caplog.text


class Stream(data.IterableDataset):
    """Shuffles with the global generator."""

    def __iter__(self):
        return (ROWS[row] for row in random.sample(range(50), 50))


class StatefulStream(data.IterableDataset):
    position = 0
    reads = itertools.count()

    def __iter__(self):
        while self.position < 50:
            self.position += 1
            next(self.reads)
            yield ROWS[self.position - 1]
        self.position = 0

    def state_dict(self):
        return {"position": self.position}

    def load_state_dict(self, state):
        self.position = state["position"]


class Prefetcher:
    def __init__(self, loader):
        self.loader = loader

    def __len__(self):
        return len(self.loader)

    def __iter__(self):
        current = None
        for x, y in self.loader:
            following = x + 0.01 * torch.randn_like(x), y
            if current:
                yield current
            current = following
        yield current


LOADERS = {
    "stream": lambda: data.DataLoader(Stream(), 4),
    "stream with a state": lambda: data.DataLoader(StatefulStream(), 4),
    "weighted": lambda: data.DataLoader(
        ROWS, 4, sampler=data.WeightedRandomSampler(range(1, 51), 50)
    ),
    "own generator": lambda: data.DataLoader(
        ROWS, 4, shuffle=True, generator=torch.Generator().manual_seed(3)
    ),
    "batch sampler": lambda: data.DataLoader(
        ROWS, batch_sampler=[list(range(at, at + 2 + at % 3)) for at in range(13)]
    ),
    "distributed": lambda: data.DataLoader(ROWS, 4, sampler=data.DistributedSampler(ROWS, 1, 0)),
    "subset": lambda: data.DataLoader(ROWS, 4, sampler=data.SubsetRandomSampler(range(41))),
    "finished batches": lambda: data.DataLoader(
        list(data.DataLoader(ROWS, 4)), batch_size=None, shuffle=True
    ),
    "list": lambda: list(data.DataLoader(ROWS, 4)),
    "prefetcher": lambda: Prefetcher(data.DataLoader(ROWS, 4, shuffle=True)),
    "workers": lambda: data.DataLoader(ROWS, 4, shuffle=True, num_workers=1),
}


@pytest.mark.parametrize("is_endless", [False, True])
@pytest.mark.parametrize("name", LOADERS)
def test_data_come_as_they_are(name, is_endless):
    def script(job):
        model, optimizer = network()
        loader = LOADERS[name]()
        sums = []
        loader = loader if isinstance(loader, data.DataLoader) else raftgrid.split(loader, job)
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job) as run:
            for _ in range(4):
                sums.append(0)
                for x, y in run.batches(loader) if is_endless else loader:
                    update(model, optimizer, x, y)
                    sums[-1] += 1
        return sums

    length = 6 if name == "subset" else 7
    assert same_in_all_processes(script, rounds=12) == ([36] if is_endless else [length] * 4)


def test_a_new_process_seeks_in_a_stream_with_a_state():
    whole = raftgrid.init(rounds=5, num_shards=2)
    for steps in (8, 2):
        model, optimizer = network()
        before = next(StatefulStream.reads)
        with raftgrid.DiLoCo(model, optimizer, every=1, job=shift_of(whole, steps)):
            for x, y in data.DataLoader(StatefulStream(), 4):
                update(model, optimizer, x, y)
    assert next(StatefulStream.reads) - before - 1 == 16, (
        "its own two batches, and two that show that more follow"
    )


def test_a_stream_without_a_seed_is_refused():
    class Unseeded(data.IterableDataset):
        def __iter__(self):
            return (ROWS[row] for row in np.random.default_rng().permutation(50))

    def script(job):
        model, optimizer = network()
        with raftgrid.DiLoCo(model, optimizer, every=1, job=job):
            for x, y in data.DataLoader(Unseeded(), 4):
                update(model, optimizer, x, y)

    with pytest.raises(raftgrid.RaftgridError, match="a fixed seed"):
        in_shifts(script, [2, 999])


@pytest.mark.parametrize("block", BLOCKS)
def test_the_workers_of_a_loader_stay_alive(block, capsys):
    class WhoLoads(data.Dataset):
        def __len__(self):
            return 16

        def __getitem__(self, _):
            return data.get_worker_info().seed

    model, optimizer = network()
    loader = data.DataLoader(WhoLoads(), 2, num_workers=2, persistent_workers=True)
    seeds = set()
    with BLOCKS[block](model, optimizer, job=raftgrid.init()):
        for _ in range(3):
            for batch in loader:
                seeds.update(batch.tolist())
                update(model, optimizer, X, X[:, :1])
    assert len(seeds) == 2


@pytest.mark.parametrize("block", BLOCKS)
def test_accelerate_works_with_its_own_wrappers(block):
    accelerate = pytest.importorskip("accelerate")

    def script(job):
        accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=2)
        model, optimizer = network()
        scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda number: 1 / (1 + number))
        loader = data.DataLoader(ROWS, 4, shuffle=True)
        loader = raftgrid.split(loader, job) if block == "diloco" else loader
        model, optimizer, scheduler, loader = accelerator.prepare(
            model, optimizer, scheduler, loader
        )
        assert len(loader) == (7 if block == "diloco" else 13)
        updates = 0
        with BLOCKS[block](model, optimizer, job=job):
            for _ in range(3):
                for x, y in loader:
                    with accelerator.accumulate(model):
                        accelerator.backward(nn.functional.mse_loss(model(x), y))
                        optimizer.step()
                        scheduler.step()
                        optimizer.zero_grad()
                    updates += accelerator.sync_gradients
        return updates, scheduler.get_last_lr()

    assert same_in_all_processes(script) == [12, [0.05 * (1 / 13)]]


@pytest.mark.parametrize("rows, batch", [(48, 4), (50, 4), (49, 8)])
def test_data_parallel_follows_one_process_with_larger_batches(rows, batch):
    def train(model, optimizer, size):
        for _ in range(3):
            for x, y in data.DataLoader(data.Subset(ROWS, range(rows)), size):
                update(model, optimizer, x, y)

    (model, optimizer) = network()
    (expected, reference) = network()
    model[2].p = 0.0
    expected[2].p = 0.0
    train(expected, reference, 3 * batch)
    loader = data.DataLoader(data.Subset(ROWS, range(rows)), batch)
    with raftgrid.DataParallel(model, optimizer, job=raftgrid.init(num_shards=3)):
        for _ in range(3):
            for x, y in loader:
                update(model, optimizer, x, y)
    torch.testing.assert_close(model.state_dict(), expected.state_dict())


@pytest.mark.parametrize("block", BLOCKS)
def test_a_gradient_that_is_not_finite_is_skipped_and_many_end_the_script(block):
    def script(job, is_bad):
        model = nn.Sequential(nn.BatchNorm1d(3), network()[0])
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
        with BLOCKS[block](model, optimizer, job=job) as run:
            for x, y in run.batches(data.DataLoader(ROWS, 5)):
                update(model, optimizer, x * float("nan") if is_bad(run) else x, y)
        return [metrics.get("skipped_updates", 0) for metrics in job._backend.metrics]

    def sometimes(run):
        return run.global_step == 2 or (run.global_step, run.step.shard) == (4, 1)

    assert sum(same_in_all_processes(functools.partial(script, is_bad=sometimes), rounds=12)) == 2
    with pytest.raises(raftgrid.RaftgridError, match="20 gradients in a row"):
        in_shifts(functools.partial(script, is_bad=lambda run: run.global_step > 1), [7, 999])


@pytest.mark.parametrize("dtype, step_size", [(torch.bfloat16, 2**-7), (torch.float16, 2**-10)])
def test_weights_with_16_bits_keep_small_progress(dtype, step_size):
    model = nn.Linear(1, 1, bias=False, dtype=dtype)
    job = raftgrid.init(rounds=32, num_shards=8)
    nn.init.ones_(model.weight)
    job.init_model(model, raftgrid.FedAvg())
    for step in job.rounds():
        step.load(model).weight.data += step_size * (step.shard == 0)
        step.push_delta(None, model)
    assert job.load_final()["weight"].item() == 1 + 32 * step_size / 8


def over_a_list(model, optimizer, loader):
    for _ in [1, 2]:  # is named
        for x, y in loader:
            update(model, optimizer, x, y)


def with_zip(model, optimizer, loader):
    for _, (x, y) in zip(range(5), loader):  # is named
        update(model, optimizer, x, y)


def with_break(model, optimizer, loader):
    for _ in range(2):
        for x, y in loader:  # is named
            update(model, optimizer, x, y)
            break


def fetching_ahead(model, optimizer, loader):
    for x, y in Prefetcher(loader):  # is named
        update(model, optimizer, x, y)


def with_other_data(model, optimizer, loader):
    model(X).sum().backward()
    optimizer.step()  # is named


def without_update(model, optimizer, loader):
    for x, _ in loader:  # is named
        model(x)


@pytest.mark.parametrize(
    "loop", [over_a_list, with_zip, with_break, fetching_ahead, with_other_data, without_update]
)
def test_a_loop_that_can_not_work_is_refused_before_its_first_round_with_its_line(loop):
    lines, first = inspect.getsourcelines(loop)
    line = first + next(at for at, text in enumerate(lines) if "is named" in text)
    (model, optimizer) = network()
    job = raftgrid.init()
    original = data.DataLoader.__iter__
    with pytest.raises(raftgrid.RaftgridError, match=f"test_loops.py:{line}: "):
        with raftgrid.DiLoCo(model, optimizer, every=3, job=job):
            loop(model, optimizer, data.DataLoader(ROWS, 4))
    assert (
        not job._backend.metrics
        and data.DataLoader.__iter__ is original
        and "range" not in globals()
    )
