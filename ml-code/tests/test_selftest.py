"""`python -m raftgrid.selftest` with scripts in NumPy. tests/integrations has those in PyTorch."""

import json
import re
import textwrap

import numpy as np
import pytest
from dev_cluster import SOURCES

from raftgrid.selftest import __main__ as selftest
from raftgrid.selftest._record import Record, summarize

SCRIPT = """\
import os, sys
import numpy as np
import raftgrid

job = raftgrid.init(rounds=1000)
params = {"w": np.zeros(300, np.float32), "b": np.ones(2, np.float32)}
values = np.random.default_rng(0).standard_normal((1000, 300), np.float32)
BEFORE
job.init_model(params)
for step in job.rounds():
    step.load(params)
    grads = {"w": params["w"] + np.random.rand(300).astype(np.float32), "b": params["b"]}
    weight = 1
    INSIDE
    step.push(grads, weight)
"""


@pytest.fixture
def check(tmp_path, run_selftest):
    def run(inside="", before="", flags=()):
        lines = textwrap.indent(inside, "    ").lstrip()
        (tmp_path / "train.py").write_text(
            SCRIPT.replace("BEFORE", before).replace("INSIDE", lines)
        )
        return run_selftest(tmp_path / "train.py", "--rounds", 4, *flags)

    return run


@pytest.mark.processes
class TestScripts:
    def test_an_equal_script_passes_with_the_settings_of_a_worker(self, check, monkeypatch):
        monkeypatch.setenv("RAFTGRID_TASK_API", "localhost:1")
        before = "assert sys.argv[1:] == ['--rounds', '7']"
        code, out, _ = check("weight = 1 + hash('text') % 1000", before, ["--", "--rounds", 7])
        assert code == 0
        assert (
            out[0]
            == "equal bits: the first model, 0 updates and 8 complete steps, up to round 3, shard 1"
        )
        assert "4 rounds in reverse order" in out[1]
        assert (
            selftest.REPRODUCIBLE.items()
            <= json.loads(out[2].removeprefix("fingerprint: "))["switches"].items()
        )

    def test_unseeded_numbers_are_found_at_their_first_step(self, check):
        inside = (
            "if (step.round, step.shard) >= (2, 1): "
            "grads['w'] += np.random.default_rng().random(300)"
        )
        code, out, _ = check(inside, flags=["--shards", 3])
        assert (code, out[0]) == (1, "different bits: the first difference is in round 2, shard 1")
        assert (
            "1 of 2 tensors" in out[1] and out[2].endswith("  w") and "more than rounding" in out[3]
        )

    def test_sums_in_any_order_get_a_tolerance(self, check):
        code, out, _ = check(
            "grads['w'] = values[np.random.default_rng().permutation(1000)].sum(axis=0)"
        )
        assert (code, out[0]) == (1, "different bits: the first difference is in round 0, shard 0")
        assert 1e-6 <= float(re.search(r"gridctl train --tolerance (\S+)`", out[3])[1]) <= 1e-4

    def test_state_that_leaks_between_shards_is_found(self, check):
        inside = "grads['b'] = grads['b'] * next(count)"
        before = "count = iter(range(1, 99))"
        assert check(inside, before)[0] == 1
        code, out, _ = check(inside, before, ["--shards", 1])
        assert code == 0 and "wasn't tested" in out[1]

    def test_an_unseeded_model_is_found(self, check):
        code, out, _ = check(before="params['w'] += np.random.rand(300)")
        assert code == 1 and out[0].endswith("the first model") and "job.seed" in out[3]

    def test_another_weight_is_found(self, check):
        code, out, _ = check("weight = os.getpid()")
        assert code == 1 and "weight" in out[1]

    def test_a_run_that_ends_earlier_is_a_difference(self, check, tmp_path):
        mark = str(tmp_path / "ran")
        before = f"is_second = os.path.exists({mark!r}); open({mark!r}, 'w')"
        code, out, _ = check("if is_second and step.round == 1: sys.exit()", before)
        assert (
            code == 1
            and out[0].endswith("round 1, shard 0")
            and out[1] == "Only the first run got there."
        )

    def test_both_runs_end_at_the_same_step_when_the_time_is_up(self, check):
        code, out, _ = check(flags=["--seconds", 0])
        assert (
            code == 0
            and out[0].endswith("1 complete step, up to round 0, shard 0")
            and "wasn't tested" in out[1]
        )

    def test_each_run_gets_a_fresh_copy_of_the_folder(self, check, tmp_path):
        (tmp_path / "data").mkdir()
        for name in "best", "data/large.bin", "data/small.bin":
            (tmp_path / name).write_text("mine")
        (tmp_path / "link").symlink_to(tmp_path / "best")
        (tmp_path / ".raftgridignore").write_text("*.bin\n!/data/small.bin\n")
        before = (
            "assert open('best').read() == 'mine' and os.listdir('data') == ['small.bin']\n"
            "for name in 'best', 'link', os.path.dirname(__file__) + '/new': "
            "open(name, 'w').close()"
        )
        assert check(before=before)[0] == 0
        assert (tmp_path / "best").read_text() == "mine" and not (tmp_path / "new").exists()

    @pytest.mark.parametrize(
        "script, error",
        [
            (
                {"inside": "assert step.round < 2"},
                "the script failed in the first run, with exit code 1",
            ),
            ({"before": "os.kill(os.getpid(), 9)"}, "with signal 9"),
            ({"before": "sys.exit(0)"}, "the script has made no model with raftgrid"),
            ({"inside": "break"}, "the script has ended before its first step"),
        ],
    )
    def test_a_script_without_a_result_gets_one_sentence(self, check, script, error):
        code, out, errors = check(**script)
        assert (code, out) == (2, []) and error in errors[-1]


def test_a_large_folder_is_refused(check, monkeypatch):
    monkeypatch.setattr("raftgrid.selftest._folder.SELFTEST_FOLDER_BYTES_MAX", 10)
    code, _, errors = check()
    assert code == 2 and ".raftgridignore" in errors[-1]


def test_the_settings_are_those_of_a_worker():
    rust = (SOURCES / "../../crates/worker/worker/src/process/environment.rs").read_text()
    reproducible, threads = (
        re.search(f"const {name}: [^=]*=[^;]*", rust)[0] for name in ("REPRODUCIBLE", "THREADS")
    )
    assert dict(re.findall(r'\("(.*?)", "(.*?)"\)', reproducible)) == selftest.REPRODUCIBLE
    assert tuple(re.findall(r'"(.*?)"', threads)) == selftest.THREADS


@pytest.mark.parametrize("size", [1, 100, 1000, 600_000])
@pytest.mark.parametrize("changed", [slice(None), slice(-1, None)])
def test_records_give_the_distance_of_their_tensors(size, changed):
    one = np.random.default_rng(size).uniform(1, 2, size).astype(np.float32)
    other = one.copy()
    other[changed] = np.nextafter(other[changed], np.float32(9))
    exact = np.linalg.norm(other - one) / np.linalg.norm(one)
    assert Record({"w": summarize(one)}).distances(Record({"w": summarize(other)})) == {
        "w": pytest.approx(exact, rel=0.2)
    }
