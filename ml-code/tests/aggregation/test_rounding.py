"""Steps that are rounded to `update_bits`. The crate `aggregation` uses the same golden file. Run this
file to write it again."""

import hashlib
import json
from pathlib import Path

import numpy as np
import pytest

import raftgrid
from raftgrid import SGD, Adam
from raftgrid._aggregation.round_rule import RoundRule
from raftgrid._tensors import tensor_file

GOLDEN = Path(__file__).parents[1] / "golden" / "rounding.json"
OPTIMIZERS = {"sgd": SGD(0.5), "nesterov": SGD(0.5, 0.9, True), "adam": Adam(0.5)}


def splitmix(seed, count):
    z = np.uint64(seed) + np.arange(1, count + 1, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    z = (z ^ (z >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    z = (z ^ (z >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return z ^ (z >> np.uint64(31))


def tensors(seed, size):
    size = np.float32(size)
    values = (splitmix(seed, 20_012) % np.uint64(1 << 24)).astype(np.float32) / np.float32(1 << 23) - np.float32(1)
    return {
        "long": values[:20_000] * size,
        "short": values[20_000:20_003] * size,
        "tiny": values[20_003:] * np.float32(1e-38),
        "zero": np.array([-0.0], np.float32),
        "wide": np.array([size], np.float64),
    }


def train(optimizer, bits, rounds):
    rule = RoundRule(optimizer, update_bits=bits)
    model, state = tensor_file.to_bytes(tensors(0, 1.0)), None
    for round in range(rounds):
        model, state = rule.next_model(model, state, [(1.0, tensor_file.to_bytes(tensors(round + 1, 0.01)))], round)
    return model, state


def digests():
    return {
        f"{name} {bits}": hashlib.sha256(b"".join(train(optimizer, bits, 3))).hexdigest()
        for name, optimizer in OPTIMIZERS.items()
        for bits in (4, 8)
    }


def test_rounded_steps_give_the_golden_bytes():
    assert digests() == json.loads(GOLDEN.read_text(encoding="utf-8"))


def test_rounding_errors_do_not_add_up():
    exact, rounded = (tensor_file.from_bytes(train(SGD(1.0), bits, 50)[0])["long"] for bits in (0, 4))
    # Half of the scale 2**-9, as after one round.
    assert 0.0 < np.abs(exact - rounded).max() < 0.001


def test_changes_and_float64_are_not_rounded():
    values = np.array([1.0, 1e-3], np.float32)
    model = {"buffer": values, "wide": values.astype(np.float64), "scalar": np.array(1.0, np.float32)}
    step = {"buffer/change": values / 2, "wide": model["wide"] / 2, "scalar": np.array(0.3, np.float32)}
    rule = RoundRule(SGD(1.0), update_bits=4)
    after = tensor_file.from_bytes(
        rule.next_model(tensor_file.to_bytes(model), None, [(1.0, tensor_file.to_bytes(step))], 0)[0]
    )
    assert after["buffer"].tolist() == after["wide"].tolist() == (values / 2).tolist()
    assert after["scalar"].tolist() == 1.0 - 5 / 16


def test_training_converges_as_without_rounding():
    random = np.random.default_rng(0)
    x = random.standard_normal((400, 50), np.float32)
    y = x @ random.standard_normal(50, np.float32) + 0.1 * random.standard_normal(400, np.float32)

    def final_loss(bits):
        job = raftgrid.init(rounds=60, num_shards=2)
        job.init_model({"w": np.zeros(50, np.float32)}, raftgrid.DiLoCo(momentum=0.5), update_bits=bits)
        for step in job.rounds():
            w, rows = step.load()["w"], slice(step.shard, None, 2)
            for _ in range(5):
                w = w - np.float32(0.1 / 200) * (x[rows].T @ (x[rows] @ w - y[rows]))
            step.push_delta(None, {"w": w})
        return np.mean((x @ job.load_final()["w"] - y) ** 2)

    assert final_loss(4) == pytest.approx(final_loss(0), rel=0.01)
    assert final_loss(4) < 0.02


@pytest.mark.parametrize("bits", [-1, 3, 9, 4.5, "8", None])
def test_other_numbers_of_bits_are_refused(bits):
    with pytest.raises(ValueError, match="update_bits"):
        RoundRule(update_bits=bits)


if __name__ == "__main__":
    GOLDEN.write_text(json.dumps(digests(), indent=1) + "\n", encoding="utf-8")
