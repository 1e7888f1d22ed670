"""`step.rows` without a cluster."""

import numpy as np
import pytest

import raftgrid
from raftgrid._trainer import data_rows

ZERO = {"w": np.zeros(1)}


def steps(**settings):
    job = raftgrid.init(**settings)
    job.init_model(ZERO)
    for step in job.rounds():
        step.load()
        yield step


def epoch(total, seed=0, number=0):
    return data_rows.permute(np.arange(total, dtype=np.uint64), total, seed, number).tolist()


@pytest.mark.parametrize("total", [1, 2, 3, 63, 64, 65, 1797, 70_000])
def test_an_epoch_is_a_permutation(total):
    assert sorted(epoch(total)) == list(range(total))


def test_the_order_depends_on_seed_and_epoch_and_never_changes():
    assert epoch(10) == [5, 7, 6, 4, 1, 8, 2, 3, 0, 9]
    assert epoch(10) != epoch(10, seed=1) != epoch(10, number=1) != epoch(10)
    of_many = data_rows.permute(np.arange(2, dtype=np.uint64), 1 << 62, 7, 3)
    assert of_many.tolist() == [4250407197167197212, 1263937898419060625]


def test_each_row_is_as_likely_at_each_position():
    seen = np.zeros((5, 5))
    for number in range(500):
        seen[np.arange(5), epoch(5, number=number)] += 1
    assert 60 < seen.min() and seen.max() < 140


@pytest.mark.parametrize("total, shards", [(10, 3), (2, 4), (64, 1)])
def test_the_shards_together_get_each_row_once_in_each_epoch(total, shards):
    used = [[], [], []]
    for step in steps(rounds=3, num_shards=shards, seed=5):
        rows = step.rows(total)
        assert rows.dtype == np.int64 and step.epoch == (step.round if step.shard < total else 0)
        used[step.round] += rows.tolist()
        step.push(ZERO, weight=len(rows))
    assert used == [epoch(total, 5, number) for number in range(3)]


def test_calls_continue_each_other_and_into_the_next_epoch():
    seen = []
    for step in steps(rounds=3, num_shards=2):
        rows = [
            step.rows(7, count, shuffle=False).tolist()
            for count in (2, 0, 3 if step.round < 2 else None)
        ]
        if step.shard == 1:
            seen.append((step.epoch, rows))
        step.push(ZERO)
    assert seen == [
        (0, [[4, 5], [], [6, 4, 5]]),
        (1, [[6, 4], [], [5, 6, 4]]),
        (3, [[5, 6], [], [4, 5, 6]]),
    ]


def test_a_skipped_step_uses_no_rows():
    seen = []
    for step in steps(rounds=3, num_shards=2):
        rows = step.rows(100, 2, shuffle=False).tolist()
        seen += [rows] if step.shard == 0 else []
        step.skip() if (step.round, step.shard) == (1, 0) else step.push(ZERO)
    assert seen == [[0, 1], [2, 3], [2, 3]]


def test_wrong_totals_and_counts_are_refused():
    for step in steps(rounds=2):
        if step.round == 0:
            step.rows(10, 1)
        for total, count, why in [(11, 1, "has 10 rows"), (0, 1, "from 1"), (10, -1, "at least 0")]:
            with pytest.raises(ValueError, match=why):
                step.rows(total, count)
        step.push(ZERO)
