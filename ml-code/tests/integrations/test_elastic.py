"""Loops that lose workers, with `--elastic` or `--spares`."""

import itertools
import json
import shutil
import sys
from collections import Counter
from pathlib import Path

import pytest
from dev_cluster import wait_until

torch = pytest.importorskip("torch")

HERE = Path(__file__).parent
JOB = "job"
EVERY = 3
BATCHES = 60
"""Of a shard in one epoch."""
LARGE = 300_000
"""No gradient waits for a state with so many values."""
campaign = pytest.mark.campaign


class Training:
    """A job with `gated_script.py`, on workers with one slot each."""

    def __init__(self, grid, start_worker, folder):
        self.grid = grid
        self.folder = folder
        self._start_worker = start_worker
        self._workers = {}
        self._limit = 0
        (folder / "code").mkdir()
        for path in [*HERE.glob("*_script.py"), HERE / "toy_training.py"]:
            shutil.copy(path, folder / "code")

    def submit(self, shards, *flags, kind="loop", **options):
        for _ in range(shards):
            self.add_worker()
        self._allow(0)
        options = {"rows": 4 * BATCHES * shards, "every": EVERY, "epochs": 2, **options}
        flags = ["--name", JOB, "--shards", shards, "--outputs", "final.pt", *flags]
        flags += ["--set", 'task.optional_outputs=["best.txt"]']
        self.arguments = ["--", self.folder, kind, options]
        self.grid.run("train", self.folder / "code/gated_script.py", *flags, *self.arguments)

    def add_worker(self):
        name = f"machine-{len(self._workers)}"
        self._workers[name] = self._start_worker(self.grid, name, "--slots", "1")

    def kill_worker_of(self, trainer):
        self._workers[self.describe()["tasks"][trainer]["node"]].kill()

    def describe(self):
        return self.grid.json("job", "describe", JOB)

    def _allow(self, updates):
        self._limit = updates
        (self.folder / "next limit").write_text(str(updates))
        (self.folder / "next limit").rename(self.folder / "limit")

    def advance(self, rounds=1):
        """Returns the shards of the last of these rounds."""
        self._allow(self._limit + rounds * EVERY)
        committed = self._limit // EVERY

        def is_committed():
            job = self.describe()
            assert not job["reason"], self.logs()
            return job["rounds_committed"] >= committed

        wait_until(is_committed)
        entries = self.grid.json("job", "audit", JOB, "--round", committed - 1)["shards"]
        return [entry["shard"] for entry in entries]

    def await_start(self, trainer, attempt):
        def has_started():
            assert not self.describe()["reason"], self.logs()
            return (self.folder / f"trainer-{trainer}.{attempt}.started").exists()

        wait_until(has_started)

    def advance_until(self, shards):
        """Returns the first round with these shards."""
        assert any(self.advance() == shards for _ in range(10)), self.logs()
        return self._limit // EVERY - 1

    def allow_all(self):
        self._allow(10**6)

    def finish(self):
        """Returns the audit."""
        self.allow_all()
        assert self.grid.run("job", "wait", JOB, check=False).returncode == 0, self.logs()
        return self.grid.json("job", "audit", JOB)

    def logs(self):
        return self.describe()["reason"] + self.grid.run("job", "logs", JOB, check=False).stdout

    def output(self, name):
        self.grid.run("artifact", "get", f"{JOB}/outputs/{name}", self.folder / name)
        return self.folder / name

    def replay(self, round, shard):
        here = ["--trust", "--python", sys.executable]
        self.grid.run("job", "replay", JOB, "--round", round, "--shard", shard, *here)

    def counted_updates(self, audit):
        """Returns the updates that the audit doesn't call left out, by their shard and step."""
        lines = map(json.loads, (self.folder / "updates").read_text().splitlines())
        updates = {(each["shard"], each["step"]): each for each in lines}
        gaps = set()
        for gap in audit["left_out"]:
            first = BATCHES * int(gap["loop"].removeprefix("epoch ") or 0) + gap["batches"]["first"]
            gaps |= {(gap["shard"], first + step) for step in range(gap["batches"]["count"])}
        everything = itertools.product(range(len(audit["shard_rounds"])), range(2 * BATCHES))
        return {key: updates[key] for key in everything if key not in gaps}


@pytest.fixture
def training(cluster, worker, tmp_path):
    return Training(cluster(workers=0), worker, tmp_path)


def assert_in_step(updates):
    """No row counts twice in an epoch, and all shards follow one schedule."""
    uses = Counter((it["step"] // BATCHES, row) for it in updates.values() for row in it["rows"])
    assert set(uses.values()) == {1}
    assert len({(it["step"], it["lr"]) for it in updates.values()}) == 2 * BATCHES
    assert all(it.get("counter", it["step"]) == it["step"] for it in updates.values())


TRAINER = dict(kind="trainer", eval_steps=BATCHES, save_steps=BATCHES)


@pytest.mark.parametrize(
    "options",
    [
        {},
        pytest.param(dict(ballast=LARGE), marks=campaign),
        pytest.param(dict(delay=2, bits=4), marks=campaign),
        pytest.param(TRAINER, marks=campaign),
        pytest.param(dict(kind="lightning"), marks=campaign),
    ],
    ids=["loop", "large state", "delay", "trainer", "lightning"],
)
def test_another_trainer_becomes_the_main_one_and_a_shard_returns(training, options):
    training.submit(2, "--elastic", **options)
    assert training.advance(BATCHES // EVERY + 3) == [0, 1]
    training.kill_worker_of(0)
    training.advance(2)
    training.await_start(trainer=1, attempt=4)  # the job's two checks have needed two of them
    training.advance_until([0])
    training.add_worker()
    training.await_start(trainer=0, attempt=2)
    returned = training.advance_until([0, 1])
    audit = training.finish()

    updates = training.counted_updates(audit)
    assert_in_step(updates)
    assert updates[1, returned * EVERY]["adam"] > BATCHES
    assert audit["compared"] >= 2 and "elastic" in audit["reproducible_reason"]
    if "kind" not in options:
        assert training.output("best.txt").read_text() == "0 1\n1 2\n"
        assert updates[0, returned * EVERY]["draw"] != updates[1, returned * EVERY]["draw"]
    training.replay(returned, shard=1)


@campaign
@pytest.mark.parametrize("delay, processes", [(0, 1), (2, 1), (0, 2)])
def test_a_slow_trainer_skips_ahead_and_its_steps_can_be_replayed(training, delay, processes):
    options = dict(every=20, slow_shard=1, delay=delay, rows=8 * BATCHES * processes)
    training.submit(2, "--elastic", "--processes", processes, **options)
    audit = training.finish()
    assert_in_step(training.counted_updates(audit))
    assert audit["compared"] == 1 and audit["shard_rounds"] == [6, 6]
    gap = [each for each in audit["left_out"] if each["shard"] == 1][-1]
    training.replay(gap["rounds"]["first"], shard=1)


@campaign
@pytest.mark.parametrize("options", [{}, TRAINER, dict(kind="lightning")], ids=str)
def test_a_job_scales_across_an_evaluation_and_survives_the_loss_of_all_workers(training, options):
    training.submit(2, "--elastic", "--trainers", 1, **options)
    assert training.advance(BATCHES // EVERY + 2) == [0]
    training.grid.run("job", "scale", JOB, "--trainers", 2)
    training.await_start(trainer=1, attempt=1)
    training.advance_until([0, 1])
    training.advance(2)
    for trainer in 0, 1:
        training.kill_worker_of(trainer)
    training.add_worker()
    training.advance_until([0])
    assert_in_step(training.counted_updates(training.finish()))


@campaign
def test_a_branch_begins_at_a_round_without_a_shard(training):
    training.submit(2, "--elastic")
    training.advance(2 * BATCHES // EVERY - 5)
    training.grid.run("job", "scale", JOB, "--trainers", 1)
    assert training.advance(2) == [0]
    training.finish()
    training.grid.run("job", "resume", JOB, "--from-round", 38)
    training.finish()
    flags = ["--name", "branch", "--shards", 2, "--elastic", "--from", f"{JOB}@38", "--watch"]
    script = training.folder / "code/gated_script.py"
    training.grid.run("train", script, *flags, *training.arguments)
    assert_in_step(training.counted_updates(training.grid.json("job", "audit", "branch")))


@campaign
def test_forgotten_state_pauses_an_elastic_job_before_a_shard_returns(training):
    training.submit(2, "--elastic", forgets=True)
    training.advance(4)
    training.kill_worker_of(1)
    training.advance(2)
    training.add_worker()
    wait_until(lambda: training.describe()["phase"] == "paused")
    assert "with another result" in training.describe()["reason"]


@campaign
def test_a_job_that_its_limit_has_paused_leaves_out_no_rows_when_it_is_resumed(training):
    training.submit(3, "--elastic", "--rounds", 4)
    training.advance(4)
    training.allow_all()
    wait_until(lambda: {task["phase"] for task in training.describe()["tasks"]} == {"cancelled"})
    training.grid.run("job", "resume", JOB, "--rounds", 100)
    assert training.finish()["left_out"] == []


@campaign
def test_a_spare_verifies_and_takes_over_without_changing_a_bit(training, jobs):
    from plain_script import script

    training.add_worker()
    training.submit(2, "--spares", 1, kind="plain")
    training.await_start(trainer=2, attempt=1)
    training.advance(3)
    training.await_start(trainer=2, attempt=2)
    training.kill_worker_of(0)
    assert training.finish()["reproducible"] == "yes"
    assert [task["attempt"] for task in training.describe()["tasks"][:2]] == [1, 1]
    calm = jobs.port(script, 2, rows=8 * BATCHES, epochs=2).folders[0] / "final.pt"
    final = torch.load(training.output("final.pt"))
    torch.testing.assert_close(final, torch.load(calm), rtol=0, atol=0)
