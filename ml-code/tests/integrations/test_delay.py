"""A sync overlaps with the first updates of the next step."""

import pytest

pytest.importorskip("torch")

import copy
import time

import torch
from forked_jobs import assert_same_files
from test_same_meaning import SCRIPTS, each_script
from torch.utils.data import default_collate
from toy_training import Classifier, Points, batches_of

import raftgrid
from raftgrid.selftest._folder_job import AFTER_END

EVERY = 3
DELAY = 2
UPDATES = 7
"""The end comes within the second delay, and cuts it short."""


def mean(one, other):
    return {name: (one[name] + other[name]) / 2 for name in one}


def late_merge(batches_of_shards, data):
    """Returns the model after one epoch of two shards, computed without raftgrid."""
    torch.manual_seed(1)
    first = Classifier(torch.float32).eval()
    models = [first, copy.deepcopy(first)]
    synced = None
    for update, batches in enumerate(zip(*batches_of_shards), 1):
        for model, rows in zip(models, batches):
            model.zero_grad()
            model(**default_collate([data[row] for row in rows]))["loss"].backward()
            torch.optim.SGD(model.parameters(), 0.05).step()
            if synced and (update % EVERY == DELAY or update == UPDATES):
                model.load_state_dict(mean(model.state_dict(), synced))
        if update % EVERY == 0:
            synced = mean(*(model.state_dict() for model in models))
    return mean(*(model.state_dict() for model in models))


@each_script
def test_a_shard_takes_the_mean_with_the_jobs_model_after_the_delay(jobs, name):
    options = dict(every=EVERY, delay=DELAY, sgd=True, epochs=1, rows=8 * UPDATES)
    job = jobs.port(SCRIPTS[name], 2, **options)

    def reference(_):
        """It has its own process, because no fork can add a device after a backward pass."""
        batches = map(batches_of, job.folders.values())
        torch.save(late_merge(batches, Points(8 * UPDATES)), "final.pt")

    expected = torch.load(jobs.original(reference) / "final.pt")
    for folder in job.folders.values():
        torch.testing.assert_close(torch.load(folder / "final.pt"), expected, rtol=0, atol=1e-6)


@each_script
def test_kills_change_no_bit_also_if_an_epoch_ends_within_the_delay(jobs, name):
    options = dict(every=EVERY, delay=DELAY, rows=49)
    calm = jobs.port(SCRIPTS[name], 2, **options)
    killed = jobs.port(SCRIPTS[name], 2, [1, 2, 3, 5, AFTER_END], **options)
    assert_same_files(calm.folders[0], killed.folders[0])


@pytest.mark.campaign
def test_the_ranks_of_a_trainer_merge_alike(jobs):
    options = dict(every=EVERY, delay=DELAY, rows=112, epochs=2, ranks=2)
    calm = jobs.port(SCRIPTS["plain"], 2, **options)
    killed = jobs.port(SCRIPTS["plain"], 2, [2, 3], **options)
    assert_same_files(calm.folders[0], killed.folders[0])


def test_one_shard_keeps_the_bits_of_its_script(jobs):
    port = jobs.port(SCRIPTS["plain"], 1, delay=DELAY)
    assert_same_files(jobs.original(SCRIPTS["plain"]), port.folders[0])


def test_a_shard_computes_while_its_round_still_waits_for_another(jobs, tmp_path):
    def script(_):
        run = raftgrid.Run(torch.nn.Linear(1, 1), every=EVERY, delay=DELAY)
        for step in run.batches(range(2 * EVERY)):
            (tmp_path / f"{run.shard} {step}").touch()
            # Without an overlap, this waits for ever.
            while run.shard == 1 and not (tmp_path / f"0 {EVERY + DELAY - 1}").exists():
                time.sleep(0.01)

    jobs.port(script, 2)


@pytest.mark.parametrize("delay", [-1, EVERY, 0.5])
def test_a_delay_must_end_within_the_next_step(delay):
    with pytest.raises(raftgrid.RaftgridError, match="from 0 to 2"):
        raftgrid.Run(torch.nn.Linear(1, 1), every=EVERY, delay=delay)


def test_a_break_within_the_delay_keeps_the_last_sync_and_makes_another(jobs):
    def script(_):
        run = raftgrid.Run(torch.nn.Linear(1, 1), every=EVERY, delay=DELAY)
        for step in run.batches(range(99)):
            if step == EVERY:
                break

    ledger = jobs.port(script, 2).ledger
    assert [len(ledger.contributions(round)) for round in range(3)] == [2, 2, 0]
