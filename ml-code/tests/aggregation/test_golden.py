"""The arithmetic gives the same bits as the crate `aggregation`, whose tests use the same golden
files."""

import json
import struct
from pathlib import Path

import numpy as np
import pytest

from raftgrid import SGD, shard_seed
from raftgrid._aggregation import round_rule, weighted_mean
from raftgrid._tensors import tensor_file

GOLDEN = json.loads(
    (Path(__file__).parents[1] / "golden" / "aggregate.json").read_text(encoding="utf-8")
)


def from_bits(text):
    return struct.unpack(">d", bytes.fromhex(text))[0]


def f32(value):
    """Rounds to float32."""
    try:
        return struct.unpack("<f", struct.pack("<f", value))[0]
    except OverflowError:
        return float("inf") if value > 0 else float("-inf")


def steps():
    return [
        pytest.param(c["optimizer"], s, id=f"{c['name']} {i}")
        for c in GOLDEN["cases"]
        for i, s in enumerate(c["rounds"])
    ]


@pytest.mark.parametrize("optimizer, step", steps())
def test_aggregation_gives_the_golden_bytes(optimizer, step):
    sgd = SGD(
        from_bits(optimizer["learning_rate"]),
        from_bits(optimizer["momentum"]),
        optimizer["nesterov"],
        from_bits(optimizer["weight_decay"]),
    )
    contributions = [
        (from_bits(c["weight"]), bytes.fromhex(c["file"])) for c in step["contributions"]
    ]
    state = None if step["state"] is None else bytes.fromhex(step["state"])
    mean = weighted_mean.weighted_mean(
        (w, tensor_file.from_bytes(data)) for w, data in contributions
    )
    assert tensor_file.to_bytes(mean).hex() == step["mean"]
    model_next, state_next = round_rule.next_model(
        bytes.fromhex(step["model"]), state, contributions, sgd
    )
    assert model_next.hex() == step["model_next"]
    assert state_next.hex() == step["state_next"]


@pytest.mark.parametrize("optimizer, step", steps())
def test_the_mean_equals_a_loop_over_shards(optimizer, step):
    contributions = [
        (from_bits(c["weight"]) or 1.0, tensor_file.from_bytes(bytes.fromhex(c["file"])))
        for c in step["contributions"]
    ]
    weight_sum = 0.0
    for weight, _ in contributions:
        weight_sum += weight
    expected = tensor_file.from_bytes(bytes.fromhex(step["mean"]))
    for name, array in expected.items():
        narrow = f32 if array.dtype == np.float32 else float
        for index, found in enumerate(array.ravel().tolist()):
            total = -0.0
            for weight, grads in contributions:
                total += weight * float(grads[name].ravel()[index])
            assert struct.pack("<d", narrow(total / weight_sum)) == struct.pack("<d", found), (
                name,
                index,
            )


def test_golden_files_are_canonical():
    files = [
        step[key]
        for case in GOLDEN["cases"]
        for step in case["rounds"]
        for key in ("model", "mean", "model_next", "state_next")
    ]
    assert len(files) >= 10
    for text in files:
        data = bytes.fromhex(text)
        assert tensor_file.to_bytes(tensor_file.from_bytes(data)) == data


def test_metrics_and_seeds():
    metrics = GOLDEN["metrics"]
    means = weighted_mean.mean_metrics(
        [(from_bits(c["weight"]), c["json"]) for c in metrics["contributions"]]
    )
    assert {name: struct.pack(">d", value).hex() for name, value in means.items()} == metrics[
        "means"
    ]
    assert set(means) == {"accuracy", "loss", "n"}
    for line in GOLDEN["seeds"]:
        seed = shard_seed(int(line["job_seed"]), int(line["round"]), line["shard"])
        assert str(seed) == line["seed"] and 0 <= seed < 2**63
    assert GOLDEN["algorithm_id"] == weighted_mean.ALGORITHM_ID


def test_the_order_of_the_shards_changes_the_mean():
    contributions = [(1.0, {"w": np.float32([value])}) for value in (1e30, -1e30, 3)]
    assert weighted_mean.weighted_mean(contributions)["w"] == 1
    assert weighted_mean.weighted_mean(reversed(contributions))["w"] == 0


def test_the_mean_of_equal_models_has_their_bits():
    weights = np.random.default_rng(0).standard_normal(10_000, np.float32)
    weights[0] = -0.0
    mean = weighted_mean.weighted_mean((updates, {"w": weights}) for updates in (50, 49, 7))
    assert mean["w"].tobytes() == weights.tobytes()
