"""Jobs without a cluster, and some examples."""

import hashlib
import json
import random
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

import raftgrid
from raftgrid import Outcome
from raftgrid._generated.wire_limits import METRICS_BYTES_MAX
from raftgrid._tensors import tensor_file
from raftgrid._trainer import reports

EXAMPLES = Path(__file__).parents[2] / "examples"
SOURCE = Path(raftgrid.__file__).parent.parent


def example(name, *args, **environment):
    done = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / name), *args],
        env={
            "PATH": "/usr/bin:/bin",
            "PYTHONPATH": str(SOURCE),
            "OPENBLAS_NUM_THREADS": "1",
            **environment,
        },
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    result = json.loads(
        next(line for line in lines if line.startswith("result "))[len("result ") :]
    )
    return lines, result


def model_sha256(lines):
    return next(line for line in lines if line.startswith("model sha256="))


@pytest.mark.processes
def test_digits_learns_to_95_percent_reproducibly():
    pytest.importorskip("sklearn")
    lines, result = example("digits_mlp.py")
    rounds = [line for line in lines if line.startswith("round ")]
    assert len(rounds) == 60 and rounds[59].startswith("round 60/60 accuracy=")
    assert result["test_rows"] == 360 and 0.95 <= result["test_accuracy"] < 1.0
    again, _ = example("digits_mlp.py")
    assert again == lines


@pytest.mark.processes
def test_digits_depends_on_seed_and_on_minibatches():
    pytest.importorskip("sklearn")
    runs = {
        model_sha256(example("digits_mlp.py", "--rounds", "3", *args, **environment)[0])
        for args, environment in [
            ((), {}),
            ((), {"RAFTGRID_SEED": "1"}),
            (("--batch", "32"), {}),
            (("--shards", "5"), {}),
        ]
    }
    assert len(runs) == 4
    batches = [
        model_sha256(example("digits_mlp.py", "--rounds", "3", "--batch", "32")[0])
        for _ in range(2)
    ]
    assert batches[0] == batches[1] and batches[0] in runs


@pytest.mark.processes
def test_the_matmul_checksum_depends_on_the_arguments_only():
    results = [
        example("matmul.py", "--n", "64", "--blocks", "2", "--seed", seed)[1]
        for seed in ("1", "1", "2")
    ]
    assert results[0]["checksum"] == results[1]["checksum"] != results[2]["checksum"]
    assert results[0]["gflops"] > 0
    from_config = example("matmul.py", RAFTGRID_CONFIG='{"n": 64, "blocks": 2, "seed": 2}')[1]
    assert from_config["checksum"] == results[2]["checksum"]


def model():
    return {"w": np.ones((2, 2), np.float32)}


def job_of(**settings):
    job = raftgrid.init(**settings)
    job.init_model(model(), optimizer=raftgrid.SGD(lr=0.5))
    return job


def test_steps_are_in_order_and_have_their_seeds():
    job = job_of(rounds=2, num_shards=3, seed=9)
    seen = []
    for step in job.rounds():
        params = step.load({})
        seen.append((step.round, step.shard, step.num_shards, step.model_version))
        assert step.seed == raftgrid.shard_seed(9, step.round, step.shard)
        assert step.push({"w": np.full((2, 2), step.shard, np.float32)}, weight=1).ok
    assert seen == [(r, s, 3, r) for r in range(2) for s in range(3)]
    # The mean of the gradients 0, 1 and 2 is 1, so each of the two steps subtracts 0.5.
    assert job.load_final(params)["w"].tolist() == [[0.0, 0.0], [0.0, 0.0]]
    assert job.is_local and not job.should_stop


def test_variables_override_arguments_and_are_checked(monkeypatch):
    monkeypatch.setenv("RAFTGRID_NUM_SHARDS", "4")
    monkeypatch.setenv("RAFTGRID_ROUNDS", "3")
    job = raftgrid.init(rounds=9, num_shards=9)
    assert (job.num_shards, job.num_rounds, job.seed) == (4, 3, 0)
    for name, text, cause in [
        ("RAFTGRID_NUM_SHARDS", "0", "at least 1"),
        ("RAFTGRID_ROUNDS", "many", "a whole number"),
        ("RAFTGRID_CONFIG", "{", "failed to read the job's configuration"),
        ("RAFTGRID_CONFIG", "[]", "must be a JSON object"),
    ]:
        with monkeypatch.context() as patch:
            patch.setenv(name, text)
            with pytest.raises(raftgrid.RaftgridError, match=cause):
                raftgrid.init()
    monkeypatch.delenv("RAFTGRID_NUM_SHARDS")
    monkeypatch.delenv("RAFTGRID_ROUNDS")
    assert (raftgrid.init().num_shards, raftgrid.init().num_rounds) == (1, 20)


def test_a_rejected_gradient_ends_the_run():
    job = job_of(rounds=2, num_shards=2)
    steps = job.rounds()
    first = next(steps)
    assert first.push(model()).outcome is Outcome.ACCEPTED
    assert first.push(model()).outcome is Outcome.DUPLICATE
    assert first.push({"w": np.zeros((2, 2), np.float32)}).outcome is Outcome.MISMATCH
    second = next(steps)
    assert second.push({"w": np.zeros(3, np.float32)}).outcome is Outcome.REJECTED
    with pytest.raises(
        raftgrid.RaftgridError, match="round 0 shard 1 was rejected: tensor `w` has shape"
    ):
        next(steps)


@pytest.mark.parametrize("bits", [32, 4])
def test_a_step_that_is_not_finite_uses_its_rows_and_changes_nothing_else(bits):
    job = raftgrid.init(rounds=3, num_shards=2)
    seen = []
    job.init_model({"w": np.zeros(1, np.float32)}, raftgrid.SGD(1.0), bits=bits)
    for step in job.rounds():
        step.load()
        is_bad = step.round == 1 or (step.round, step.shard) == (0, 1)
        seen.append((step.shard, step.state, int(step.rows(6, 1)[0])))
        step.push({"w": np.float32([np.nan if is_bad else 7])}, state=step.round)
    assert job.load_final()["w"] == -14
    assert [state for _, state, _ in seen] == [None, None, 0, None, 0, None]
    assert sorted(row for *_, row in seen) == list(range(6))

    job = job_of(rounds=99, num_shards=1)
    with pytest.raises(raftgrid.RaftgridError, match="20 rounds in a row"):
        for step in job.rounds():
            step.push_delta(None, {"w": np.full((2, 2), np.inf, np.float32)})


def test_wrong_arguments_are_refused():
    job = raftgrid.init(rounds=1)
    with pytest.raises(raftgrid.RaftgridError, match="call job.init_model"):
        next(job.rounds())
    with pytest.raises(raftgrid.RaftgridError, match="the model has no tensors"):
        job.init_model({})
    with pytest.raises(raftgrid.RaftgridError, match="tensor `w` is not finite"):
        job.init_model({"w": np.array([np.nan])})
    job = job_of(rounds=1)
    step = next(job.rounds())
    for weight in (-1, float("nan"), float("inf")):
        with pytest.raises(ValueError, match="the weight is"):
            step.push(model(), weight=weight)


def test_a_step_must_be_pushed_or_skipped():
    steps = job_of(rounds=1, num_shards=2).rounds()
    next(steps)
    with pytest.raises(
        raftgrid.RaftgridError, match="was not pushed: call step.push, or step.skip"
    ):
        next(steps)


@pytest.mark.parametrize("how", ["skip", "weight 0"])
def test_a_shard_without_data_adds_nothing_to_the_mean(how):
    def train(num_shards):
        job = job_of(rounds=3, num_shards=num_shards)
        for step in job.rounds():
            params = step.load()
            if step.shard == 0:
                step.push(
                    {"w": params["w"] + np.float32(step.round)}, weight=3, metrics={"loss": 1.0}
                )
            elif how == "skip":
                step.skip()
            else:  # the mean of no rows
                step.push({"w": np.full_like(params["w"], np.nan)}, weight=0, metrics={"loss": 9.0})
        return job.load_final()["w"].tobytes(), job._backend.metrics

    assert train(1) == train(2)


def test_a_round_without_any_data_is_an_error():
    with pytest.raises(raftgrid.RaftgridError, match="no shard had data in round 0"):
        for step in job_of(rounds=1, num_shards=2).rounds():
            step.skip()


def test_what_a_step_reports_never_stops_it(caplog):
    steps = job_of(rounds=1, num_shards=3).rounds()
    reports = [
        {"x" * METRICS_BYTES_MAX: 1.0},
        {f"grad_norm/layers.{number}": np.float32(number) for number in range(1000)},
        {1: np.float64("inf"), np.int64(2): np.array(3.0)},
    ]
    for step, metrics in zip(steps, reports):
        assert step.push(model(), metrics=metrics).outcome is Outcome.ACCEPTED
    warnings = [record.getMessage() for record in caplog.records]
    assert [text.split(":")[0] for text in warnings] == [
        "1 of 1 metrics are left out",
        "744 of 1000 metrics are left out",
        "metric `1` is inf",
    ]


def test_a_result_has_what_json_has(capsys, caplog, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    job = raftgrid.init(rounds=1)
    job.result(
        {
            "counts": {np.int64(3): 1},
            "f1": [np.float32(0.5), float("nan")],
            "classes": np.array([[1, 2]]),
        }
    )
    assert 'result {"classes":[[1,2]],"counts":{"3":1},"f1":[0.5,null]}' in capsys.readouterr().out
    job.result({"accuracy": 1, "predictions": "y" * 200_000})
    assert 'result {"accuracy":1}' in capsys.readouterr().out
    assert "the result has no `predictions`" in caplog.text
    assert "y" * 200_000 in (tmp_path / "raftgrid-result.json").read_text()
    with pytest.raises(TypeError, match="a object can't be a result"):
        job.result({"x": object()})


def test_a_run_that_diverges_ends_with_a_hint():
    job = raftgrid.init(rounds=3)
    job.init_model({"w": np.full(1, 3e38, np.float32)}, optimizer=raftgrid.SGD(lr=1.0))
    with pytest.raises(
        raftgrid.RaftgridError,
        match="the next model: tensor `w` is not finite.*smaller learning rate",
    ):
        for step in job.rounds():
            step.push({"w": np.full(1, -3e38, np.float32)})


def test_metrics_that_are_not_finite_are_ignored(capsys):
    job = job_of(rounds=1, num_shards=2)
    for step in job.rounds():
        step.push(model(), metrics={"loss": np.float32(1 + step.shard), "bad": float("nan")})
    assert "round 1/1 loss=1.5000\n" in capsys.readouterr().out


def test_model_sha256_is_that_of_the_canonical_file():
    job = job_of(rounds=1)
    for step in job.rounds():
        step.load()
        assert job.model_sha256 == hashlib.sha256(tensor_file.to_bytes(model())).hexdigest()
        step.push(model())


def test_optimizers_of_other_libraries_are_refused_at_once():
    class Foreign:
        """Like torch.optim.SGD."""

    with pytest.raises(TypeError, match=r"can't use .*Foreign; use raftgrid.SGD"):
        raftgrid.init().init_model({"w": np.zeros(2)}, Foreign())


def test_a_metric_that_is_not_finite_is_reported_once(caplog):
    for _ in range(2):
        assert reports.metrics_json({"loss-of-this-test": float("nan"), "rows": 3}) == (
            '{"loss-of-this-test":null,"rows":3.0}'
        )
    assert [
        record.message for record in caplog.records if "loss-of-this-test" in record.message
    ] == ["metric `loss-of-this-test` is nan: such values are left out of the mean of a round"]


def train_with(loads, rounds=3):
    """Trains with two shards. `loads` says whether the script loads the model of a step."""
    params = model()
    job = raftgrid.init(rounds=rounds, num_shards=2)
    job.init_model(params)
    for step in job.rounds():
        if loads(step):
            step.load(params)
        step.push(params)


def test_a_script_that_trains_an_old_model_is_refused():
    with pytest.raises(raftgrid.ScriptRefused, match="pushes in round 1, but hasn't loaded"):
        train_with(loads=lambda step: False)


def test_a_script_without_parameters_need_not_load_a_model():
    job = raftgrid.init(rounds=2, num_shards=1)
    job.init_model({"count": np.zeros(1)}, optimizer=raftgrid.SGD(lr=1))
    for step in job.rounds():
        step.push({"count": -np.ones(1)})
    assert job.load_final()["count"] == 2


@pytest.mark.parametrize("method, warnings", [("push", 1), ("push_delta", 0)])
def test_a_script_that_pushes_parameters_to_fedavg_is_warned_once(caplog, method, warnings):
    params = model()
    job = raftgrid.init(rounds=2, num_shards=2)
    job.init_model(params, optimizer=raftgrid.FedAvg())
    for step in job.rounds():
        step.load(params)
        if method == "push":
            step.push(params)
        else:
            step.push_delta(None, params)
    assert ["step.push_delta" in record.getMessage() for record in caplog.records] == [
        True
    ] * warnings


def test_no_script_that_has_the_model_of_the_step_is_warned(caplog):
    train_with(loads=lambda step: True)
    train_with(loads=lambda step: step.shard == 0)  # once per round
    train_with(loads=lambda step: False, rounds=1)  # the first model is the script's own
    job = job_of(rounds=3, num_shards=2)
    for step in job.rounds():
        if step.shard == 0:
            step.push(step.load())  # into no parameters of the script
        else:
            step.skip()
    assert not caplog.records


def test_a_repeated_step_draws_the_same_random_numbers():
    def drawn(before):
        """Returns what the steps draw in a process that drew `before` numbers earlier."""
        own = random.Random(5)
        found = []
        for step in job_of(rounds=2, num_shards=2).rounds():
            found.append((random.random(), float(np.random.rand()), own.random()))
            for _ in range(before):
                random.random(), np.random.rand()
            step.push(step.load())
        return found

    first = drawn(before=0)
    assert drawn(before=7) == first
    assert len(set(first)) == 4, "each step draws others"
    own = random.Random(5)
    assert [numbers[2] for numbers in first] == [own.random() for _ in range(4)], (
        "generators of the script stay"
    )


def test_a_dict_with_a_numpy_scalar_is_filled_in_place():
    params = {"w": np.zeros(1), "b": np.float32(0)}
    job = raftgrid.init(rounds=2)
    job.init_model(params, raftgrid.SGD(lr=0.5))
    for step in job.rounds():
        step.load(params)
        step.push({"w": params["w"] - 1, "b": params["b"] - np.float32(1)})
    job.load_final(params)
    assert params["w"] == params["b"] == 0.75


def test_arguments_of_the_wrong_kind_are_explained():
    with pytest.raises(TypeError, match=r"write SGD\(\)"):
        raftgrid.init().init_model(model(), raftgrid.SGD)
    with pytest.raises(raftgrid.TensorFileError, match="the module itself"):
        raftgrid.init().init_model(iter(model().values()))
    step = next(job_of(rounds=1, num_shards=1).rounds())
    with pytest.raises(raftgrid.TensorFileError, match="not the loss"):
        step.push(np.float32(0.5))
    for loss in (0.5, 0.0, np.ones(2)):
        with pytest.raises(TypeError, match="it must be a dict"):
            step.push(model(), metrics=loss)


def test_a_model_is_parsed_once_for_all_steps_of_its_round():
    job = raftgrid.init(rounds=1, num_shards=3)
    params = {"w": np.zeros(4, np.float32)}
    job.init_model(params)
    models = []
    for step in job.rounds():
        step.load(params)
        models.append(step._assignment.model()["w"])
        step.push({"w": params["w"] - 1})
    assert models[0] is models[1] is models[2]
