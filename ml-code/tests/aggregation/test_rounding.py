"""Updates that are quantized to `bits`. The crate `aggregation` uses the same golden file.
Run this file to write it again."""

import hashlib
import json
import struct
from pathlib import Path

import numpy as np
import pytest

import raftgrid
from raftgrid import SGD, Adam
from raftgrid._aggregation.round_rule import RoundRule
from raftgrid._aggregation.weighted_mean import weighted_mean
from raftgrid._tensors import gradient_encoding, tensor_file

GOLDEN = Path(__file__).parents[1] / "golden" / "rounding.json"
OPTIMIZERS = {"sgd": SGD(0.5), "nesterov": SGD(0.5, 0.9, True), "adam": Adam(0.5)}


def splitmix(seed, count):
    z = np.uint64(seed) + np.arange(1, count + 1, dtype=np.uint64) * np.uint64(0x9E3779B97F4A7C15)
    z = (z ^ (z >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    z = (z ^ (z >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return z ^ (z >> np.uint64(31))


def tensors(seed, size):
    size = np.float32(size)
    values = (splitmix(seed, 20_012) % np.uint64(1 << 24)).astype(np.float32) / np.float32(
        1 << 23
    ) - np.float32(1)
    return {
        "long": values[:20_000] * size,
        "short": values[20_000:20_003] * size,
        "tiny": values[20_003:] * np.float32(1e-38),
        "zero": np.array([-0.0], np.float32),
        "wide": np.array([size], np.float64),
    }


def edges():
    """Returns a model, and two contributions with their weights."""
    noise = tensors(9, 1.0)["long"]
    smallest = np.float32(1e-45)
    gradient = {
        # A block of zeros, a block of small values, and a short block.
        "blocks": np.concatenate(
            [np.zeros(256, np.float32), noise[:256] * np.float32(1e-3), noise[256:259]]
        ),
        "ties4": np.array([7, 0.5, 1.5, 2.5, -0.25, -3.5, -7], np.float32),
        "ties8": np.array([127, 0.5, 1.5, 2.5, -0.25, -3.5, -127], np.float32),
        # The scales are so coarse that the largest values are clamped, or they are 0.
        "clamped4": np.array([10, -10, 3], np.float32) * smallest,
        "clamped8": np.array([190, -190, 3], np.float32) * smallest,
        "underflow": np.array([3, -2, 1], np.float32) * smallest,
        "scalar": np.array(0.3, np.float32),
        "none": np.zeros((0, 2), np.float32),
        "wide": noise[300:303].astype(np.float64),
        "buffer/change": noise[310:315],
    }
    first = {**gradient, "mixed": noise[320:325]}
    second = {**gradient, "mixed/change": noise[330:335]}
    # A parameter of -0 shows the sign of a zero in the update.
    model = {name.split("/")[0]: np.full_like(array, -0.0) for name, array in first.items()}
    return tensor_file.to_bytes(model), [
        (1.0, tensor_file.to_bytes(first)),
        (3.0, tensor_file.to_bytes(second)),
    ]


def digest(rule, model, rounds):
    """Returns the SHA-256 of the last model and state. `rounds` has the contributions of each."""
    state = None
    for round, contributions in enumerate(rounds):
        model, state = rule.next_model(model, state, contributions, round)
    return hashlib.sha256(model + state).hexdigest()


def golden():
    rules = {
        f"{name} {bits}": RoundRule(each, bits=bits)
        for name, each in OPTIMIZERS.items()
        for bits in (4, 8)
    }
    first = tensor_file.to_bytes(tensors(0, 1.0))
    rounds = [[(1.0, tensor_file.to_bytes(tensors(round + 1, 0.01)))] for round in range(3)]
    model, contributions = edges()
    files = [
        {"weight": struct.pack(">d", weight).hex(), "file": data.hex()}
        for weight, data in contributions
    ]
    return {
        **{case: digest(rule, first, rounds) for case, rule in rules.items()},
        **{
            f"edges {case}": digest(rule, model, 3 * [contributions])
            for case, rule in rules.items()
        },
        "edges": {"model": model.hex(), "contributions": files},
    }


def test_quantized_updates_give_the_golden_bytes():
    assert golden() == json.loads(GOLDEN.read_text(encoding="utf-8"))


@pytest.mark.parametrize("optimizer", OPTIMIZERS.values(), ids=OPTIMIZERS)
@pytest.mark.parametrize("bits", [4, 8])
def test_the_optimizer_takes_the_quantized_mean(optimizer, bits):
    model = tensor_file.to_bytes(tensors(0, 1.0))
    gradients = [(1.0, tensors(1, 0.01)), (2.0, tensors(2, 0.01))]
    contributions = [(weight, tensor_file.to_bytes(gradient)) for weight, gradient in gradients]
    found = RoundRule(optimizer, bits=bits).next_model(model, None, contributions, 0)
    update = gradient_encoding.encode(weighted_mean(gradients), f"I{bits}")
    assert found == RoundRule(optimizer).next_model(model, None, [(1.0, update)], 0)
    assert found != RoundRule(optimizer).next_model(model, None, contributions, 0)


def test_only_float64_and_changes_of_all_shards_are_not_quantized():
    model, contributions = edges()
    exact, rounded = (
        tensor_file.from_bytes(
            RoundRule(SGD(1.0), bits=bits).next_model(model, None, contributions, 0)[0]
        )
        for bits in (32, 4)
    )
    for name, is_exact in [("buffer", True), ("wide", True), ("mixed", False)]:
        assert np.array_equal(exact[name], rounded[name]) == is_exact, name


@pytest.mark.parametrize("weight, why", [(1.0, "too large for 4 bits"), (1e300, "not finite")])
def test_an_update_without_a_valid_scale_fails_the_round(weight, why):
    file = tensor_file.to_bytes({"w": np.array([1.0, 2e37], np.float32)})
    with pytest.raises(
        raftgrid.RaftgridError, match=f"failed to aggregate: the next model: tensor `w` .*{why}"
    ):
        RoundRule(bits=4).next_model(file, None, [(weight, file)], 0)


def test_training_converges_as_without_rounding():
    random = np.random.default_rng(0)
    x = random.standard_normal((400, 50), np.float32)
    y = x @ random.standard_normal(50, np.float32) + 0.1 * random.standard_normal(400, np.float32)

    def final_loss(bits):
        job = raftgrid.init(rounds=60, num_shards=2)
        job.init_model({"w": np.zeros(50, np.float32)}, raftgrid.DiLoCo(momentum=0.5), bits=bits)
        for step in job.rounds():
            w = step.load()["w"]
            rows = slice(step.shard, None, 2)
            for _ in range(5):
                w = w - np.float32(0.1 / 200) * (x[rows].T @ (x[rows] @ w - y[rows]))
            step.push_delta(None, {"w": w})
        return np.mean((x @ job.load_final()["w"] - y) ** 2)

    assert final_loss(4) == pytest.approx(final_loss(32), rel=0.01)
    assert final_loss(4) < 0.02


@pytest.mark.parametrize("bits", [-1, 0, 3, 6, 9, 4.5, "8", None])
def test_other_numbers_of_bits_are_refused(bits):
    with pytest.raises(ValueError, match="bits"):
        RoundRule(bits=bits)


if __name__ == "__main__":
    GOLDEN.write_text(json.dumps(golden(), indent=1) + "\n", encoding="utf-8")
