"""Runs the examples without a cluster. Those whose packages are not installed are skipped."""

import importlib.util
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import raftgrid

EXAMPLES = Path(__file__).parent.parent / "examples"
SOURCE = Path(raftgrid.__file__).parent.parent


def run(name, *args, needs=(), **environment):
    """Returns the output, the result, and the SHA-256 of the model or None."""
    for package in needs:
        if importlib.util.find_spec(package) is None:
            pytest.skip(f"{name} needs {package}, which is not installed")
    done = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / name), *args],
        env={
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(SOURCE),
            "OPENBLAS_NUM_THREADS": "1",
            **environment,
        },
        capture_output=True,
        text=True,
        timeout=300,
    )
    assert done.returncode == 0, done.stderr
    lines = done.stdout.splitlines()
    found = {
        line.split(" ", 1)[0]: line.split(" ", 1)[1]
        for line in lines
        if line.startswith(("result ", "model "))
    }
    return lines, json.loads(found["result"]), found.get("model")


@pytest.mark.campaign
def test_the_regression_reaches_the_least_squares():
    needs = ["sklearn"]
    _, result, model = run("linear_diabetes.py", needs=needs)
    assert result["exact_loss"] <= result["train_loss"] < 1.01 * result["exact_loss"]
    assert (
        abs(result["test_r_squared"] - result["exact_r_squared"]) < 0.01
        and result["exact_r_squared"] > 0.4
    )
    assert run("linear_diabetes.py", needs=needs)[2] == model


@pytest.mark.campaign
def test_a_regression_learns_the_digits_in_epochs():
    lines, result, _ = run("every_row_once.py", needs=["sklearn"])
    assert "epoch=12.0000" in lines[119] and result["train_accuracy"] > 0.95


@pytest.mark.campaign
def test_the_convolutional_network_learns_the_digits():
    needs = ["jax", "sklearn"]
    lines, result, model = run("digits_cnn.py", needs=needs)
    assert lines[79].startswith("round 80/80 loss=") and " test_accuracy=" in lines[79]
    assert result["test_rows"] == 360 and 0.93 <= result["test_accuracy"] < 1.0
    short = [run("digits_cnn.py", "--rounds", "3", needs=needs)[2] for _ in range(2)]
    assert short[0] == short[1] != model


@pytest.mark.campaign
def test_a_torch_module_with_batch_norms_learns_the_digits():
    needs = ["torch", "sklearn"]
    lines, result, model = run("digits_torch.py", needs=needs, OMP_NUM_THREADS="1")
    assert lines[11].startswith("round 12/12 loss=") and " test_accuracy=" in lines[11]
    assert result["test_rows"] == 360 and 0.95 <= result["test_accuracy"] < 1.0
    assert run("digits_torch.py", "--loaders", "0", needs=needs, OMP_NUM_THREADS="1")[2] == model


@pytest.mark.parametrize("strategy", ["fedavg", "fedavgm", "fedadam"])
@pytest.mark.campaign
def test_federated_averaging_learns_from_uneven_shards(strategy):
    _, result, model = run("fedavg_uneven.py", "--strategy", strategy)
    assert result["rows"] == [20, 40, 80, 160, 320, 640, 1280, 2560]
    assert result["test_accuracy"] > 0.95
    # A single shard has few rows of three of the five classes.
    assert (
        run("fedavg_uneven.py", "--strategy", strategy, "--shards", "1")[1]["test_accuracy"] < 0.9
    )
    assert run("fedavg_uneven.py", "--strategy", strategy)[2] == model


@pytest.mark.parametrize("outer", ["diloco", "mean"])
@pytest.mark.campaign
def test_more_local_steps_learn_the_spirals_better(outer):
    models = set()
    for bits in ("32", "16", "8"):
        _, result, model = run("local_sgd.py", "--outer", outer, "--bits", bits)
        assert result["test_accuracy"] > 0.97
        models.add(model)
    assert len(models) == 3
    assert run("local_sgd.py", "--outer", outer)[2] in models
    assert run("local_sgd.py", "--outer", outer, "--steps", "1")[1]["test_accuracy"] < 0.97


@pytest.mark.campaign
def test_the_settings_of_a_sweep_matter():
    def held_out(*args):
        return run("sweep_digits.py", *args, needs=["sklearn"])[1]["held_out_accuracy"]

    slow = held_out("--learning-rate", "0.02")
    fast = held_out()
    decayed = held_out("--decay", "0.5")
    assert decayed < fast and slow < fast and 0.93 < fast < 1.0
    assert held_out() == fast


def test_every_example_has_a_test():
    tested = {
        "sweep_digits.py",
        "digits_cnn.py",
        "fedavg_uneven.py",
        "linear_diabetes.py",
        "local_sgd.py",
    }
    tested |= {"digits_torch.py", "every_row_once.py"}
    elsewhere = {"digits_mlp.py", "matmul.py"}  # trainer/test_local_backend.py
    # bins/gridctl/tests/gridctl/jobs.rs, crates/testing/chaos, the campaign `frameworks`
    with_a_cluster = {"block_product.py", "model_sizes.py", "torchrun_sum.py"}
    assert {path.name for path in EXAMPLES.glob("*.py")} == tested | elsewhere | with_a_cluster
