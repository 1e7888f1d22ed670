"""`gridctl job replay` for `raftgrid.Run`, `Trainer` and Lightning."""

import sys

import pytest
from test_loops_on_a_cluster import Trainings
from toy_training import batches_of

torch = pytest.importorskip("torch")
pytestmark = pytest.mark.processes


def replay(grid, name, round, shard, *words):
    step = ["--round", round, "--shard", shard, "--python", sys.executable]
    return grid.run("job", "replay", name, *step, "--trust", *words, check=False)


def test_a_round_of_a_loop_shows_its_batches_and_gets_its_digest(shared_cluster, tmp_path):
    job = Trainings(shared_cluster, tmp_path).train("loop", "--shards", 2)
    assert job["phase"] == "completed", job["reason"]

    # An epoch of a shard has a round with three batches, and one with two.
    kept = tmp_path / "kept"
    done = replay(shared_cluster, "loop", 3, 1, "--keep", kept)
    assert done.returncode == 0 and "batch 0, at position 3 of" in done.stdout, done
    saved = [torch.load(path)["row"].tolist() for path in sorted(kept.glob("batches/*"))]
    assert len(saved) == 2 and saved == batches_of(kept / "code")[-2:]
    assert not (kept / "code/final.pt").exists()

    done = replay(shared_cluster, "loop", 3, 1, "--", "plain", {"noise": 0.5})
    assert done.returncode == 3 and "relative distance" in done.stdout, done


@pytest.mark.campaign
@pytest.mark.parametrize("kind", ["trainer", "lightning"])
def test_a_round_of_a_framework_gets_its_digest(shared_cluster, tmp_path, kind):
    pytest.importorskip({"trainer": "transformers", "lightning": "lightning"}[kind])
    job = Trainings(shared_cluster, tmp_path).train(kind, "--shards", 2, kind=kind)
    assert job["phase"] == "completed", job["reason"]
    for round, shard in [(0, 0), (3, 1)]:
        done = replay(shared_cluster, kind, round, shard)
        assert done.returncode == 0 and "replay: batch 0" in done.stdout, done


@pytest.mark.campaign
def test_two_ranks_end_together(shared_cluster, tmp_path):
    pytest.importorskip("transformers")
    job = Trainings(shared_cluster, tmp_path).train("ranks", "--processes", 2, kind="trainer")
    assert job["phase"] == "completed", job["reason"]
    done = replay(shared_cluster, "ranks", 2, 0)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done
