"""Optimizers, schedules, combinations, encodings, deltas and states, with and without a cluster."""

import json
import struct
from pathlib import Path

import messages
import numpy as np
import pytest
from fake_workerd import TOKEN, FakeWorkerd

import raftgrid
from raftgrid import Outcome
from raftgrid._generated import ml_pb2
from raftgrid._tensors import gradient_encoding, nested_values, tensor_file
from raftgrid._trainer import workerd_backend
from raftgrid.combine import Combine

GOLDEN = json.loads(
    (Path(__file__).parents[1] / "golden" / "strategies.json").read_text(encoding="utf-8")
)
RULES = [
    dict(optimizer=raftgrid.Adam(0.05, weight_decay=0.1)),
    dict(
        optimizer=raftgrid.AdamW(0.05), schedule=raftgrid.schedule.Cosine(4, 0.1, warmup_rounds=1)
    ),
    dict(optimizer=raftgrid.FedAvg(), combine=raftgrid.Median()),
    dict(optimizer=raftgrid.FedAvgM(), schedule=raftgrid.schedule.StepDecay(1, 0.5)),
    dict(optimizer=raftgrid.FedAdam(), combine=raftgrid.TrimmedMean(0.34)),
    dict(optimizer=raftgrid.DiLoCo(), combine=raftgrid.Clipped(0.5)),
    dict(
        optimizer=raftgrid.SGD(0.1, 0.9, True),
        combine=raftgrid.Clipped(0.5, then=raftgrid.TrimmedMean(0.34)),
    ),
    dict(optimizer=raftgrid.DiLoCo(0.5), bits=4),
    dict(schedule=raftgrid.schedule.Constant(3)),
]


def from_bits(text):
    return struct.unpack(">d", bytes.fromhex(text))[0]


def optimizer_of(settings):
    n = {
        name: value if isinstance(value, bool) else from_bits(value)
        for name, value in settings.items()
        if name != "algorithm"
    }
    message = ml_pb2.Optimizer(algorithm=settings["algorithm"], **n)
    return messages.optimizer_of(message)


def schedule_of(settings):
    warmup = int(settings["warmup_rounds"])
    if settings["kind"] == "cosine":
        return raftgrid.schedule.Cosine(
            int(settings["decay_rounds"]), from_bits(settings["final_factor"]), warmup
        )
    if settings["kind"] == "step":
        return raftgrid.schedule.StepDecay(
            int(settings["step_rounds"]), from_bits(settings["step_factor"]), warmup
        )
    return raftgrid.schedule.Constant(warmup)


def combine_of(settings):
    fraction = from_bits(settings["trim_fraction"])
    norm = from_bits(settings["clip_norm"])
    named = {
        "mean": raftgrid.Mean(),
        "median": raftgrid.Median(),
        "trimmed_mean": raftgrid.TrimmedMean(fraction),
    }[settings["strategy"]]
    return raftgrid.Clipped(norm, then=named) if norm else named


@pytest.mark.parametrize("case", [pytest.param(c, id=c["name"]) for c in GOLDEN["optimizers"]])
def test_a_job_gives_the_golden_models_of_each_optimizer(case):
    rounds = case["rounds"]
    job = raftgrid.init(rounds=len(rounds), num_shards=len(rounds[0]["contributions"]))
    job.init_model(
        tensor_file.from_bytes(bytes.fromhex(rounds[0]["model"])),
        optimizer=optimizer_of(case["optimizer"]),
    )
    for step in job.rounds():
        golden = rounds[step.round]
        assert tensor_file.to_bytes(step.load()).hex() == golden["model"]
        contribution = golden["contributions"][step.shard]
        assert step.push(
            tensor_file.from_bytes(bytes.fromhex(contribution["file"])),
            weight=from_bits(contribution["weight"]),
        ).ok
    assert tensor_file.to_bytes(job.load_final()).hex() == rounds[-1]["model_next"]


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(c, id=c["name"])
        for c in GOLDEN["rounds"]
        if not c["name"].startswith(("changes", "settings"))
    ],
)
def test_a_job_gives_the_golden_models_with_schedule_and_combination(case):
    rounds = case["rounds"]
    job = raftgrid.init(
        rounds=int(rounds[-1]["round"]) + 1, num_shards=len(rounds[0]["contributions"])
    )
    model = tensor_file.from_bytes(bytes.fromhex(rounds[0]["model"]))
    rule = dict(schedule=schedule_of(case["schedule"]), combine=combine_of(case["combine"]))
    job.init_model(model, optimizer_of(case["optimizer"]), **rule)
    # The golden rounds start later.
    job._backend._models[:0] = [b""] * int(rounds[0]["round"])
    for step in job.rounds():
        step.load()
        golden = next(line for line in rounds if int(line["round"]) == step.round)
        contribution = golden["contributions"][step.shard]
        grads = gradient_encoding.decode(model, bytes.fromhex(contribution["file"]))
        assert step.push(grads, weight=from_bits(contribution["weight"])).ok
    assert tensor_file.to_bytes(job.load_final()).hex() == rounds[-1]["model_next"]


def params():
    rng = np.random.default_rng(3)
    return {"w": rng.standard_normal((5, 2)).astype(np.float32), "b": np.zeros(2, np.float64)}


def train(job, rule, state=False):
    model = params()
    assert job.init_model(model, **rule).ok
    for step in job.rounds():
        step.load(model)
        rng = np.random.default_rng(step.seed)
        own = {
            name: np.asarray(array + rng.standard_normal(array.shape), array.dtype)
            for name, array in model.items()
        }
        before = step.state
        assert before == ({"seen": [step.round - 1, step.shard]} if state and step.round else None)
        extra = dict(state={"seen": [step.round, step.shard]}) if state else {}
        assert (
            step.push_delta(model, own, weight=3 + step.shard, **extra).outcome is Outcome.ACCEPTED
        )
    job.load_final(model)
    return job.model_sha256


@pytest.fixture
def workerd(monkeypatch):
    workerd = FakeWorkerd(num_shards=3, rounds=3).start()
    monkeypatch.setenv("RAFTGRID_TASK_API", f"127.0.0.1:{workerd.port}")
    monkeypatch.setenv("RAFTGRID_TOKEN", TOKEN)
    yield workerd
    workerd.halt()


def local(monkeypatch, *args, **kwargs):
    with monkeypatch.context() as patch:
        patch.delenv("RAFTGRID_TASK_API", raising=False)
        return train(raftgrid.init(num_shards=3, rounds=3, seed=7), *args, **kwargs)


@pytest.mark.parametrize(
    "rule", RULES, ids=lambda rule: "-".join(type(part).__name__ for part in rule.values())
)
def test_a_cluster_gets_the_whole_rule_and_makes_the_same_model(workerd, monkeypatch, rule):
    found = train(raftgrid.init(), rule)
    assert found == local(monkeypatch, rule)
    asked = (
        rule.get("optimizer", raftgrid.SGD()),
        rule.get("schedule"),
        rule["combine"].rule() if "combine" in rule else None,
    )
    assert (workerd.rule.optimizer, workerd.rule.schedule, workerd.rule.combine) == asked


def test_each_part_of_a_rule_changes_the_model(monkeypatch):
    shas = [local(monkeypatch, rule) for rule in RULES] + [
        local(monkeypatch, dict(optimizer=rule["optimizer"])) for rule in RULES[:-1]
    ]
    # Adam alone is in both lists.
    assert len(set(shas)) == len(shas) - 1


@pytest.mark.parametrize(
    "bits, kinds",
    [
        (16, {"BF16", "F64"}),
        (8, {"I8", "F32", "F64"}),
        (4, {"U8", "F32", "F64"}),
    ],
)
def test_a_cluster_makes_the_same_model_from_encoded_gradients(workerd, monkeypatch, bits, kinds):
    seen = []
    accept = workerd._accept
    monkeypatch.setattr(
        workerd, "_accept", lambda first, data: (seen.append(data), accept(first, data))[1]
    )
    assert train(raftgrid.init(), {"bits": bits}) == local(monkeypatch, {"bits": bits})
    header = json.loads(seen[0][8 : 8 + int.from_bytes(seen[0][:8], "little")])
    assert {entry["dtype"] for entry in header.values()} == kinds
    assert len({local(monkeypatch, {"bits": other}) for other in (32, 16, 8, 4)}) == 4


@pytest.mark.parametrize("bits", [32, 16, 8, 4])
def test_the_order_of_the_names_does_not_change_a_gradient(bits):
    job = raftgrid.init(rounds=1)
    job.init_model(params(), bits=bits)
    step = next(job.rounds())
    assert step.push(params()).outcome is Outcome.ACCEPTED
    assert step.push(dict(reversed(list(params().items())))).outcome is Outcome.DUPLICATE


def test_clipped_gradients_are_combined_with_the_inner_rule():
    assert raftgrid.Clipped(0.5).rule() == Combine("mean", 0.0, 0.5)
    assert raftgrid.Clipped(2, then=raftgrid.TrimmedMean(0.25)).rule() == Combine(
        "trimmed_mean", 0.25, 2.0
    )
    assert raftgrid.Clipped(2, then=raftgrid.Median()).rule() == Combine("median", 0.0, 2.0)


def test_invalid_values_and_deltas_are_refused():
    job = raftgrid.init(rounds=1)
    job.init_model(params(), bits=16)
    step = next(job.rounds())
    with pytest.raises(raftgrid.TensorFileError, match="does not fit bfloat16"):
        step.push(dict(params(), w=np.full((5, 2), 3.4e38, np.float32)))
    with pytest.raises(raftgrid.TensorFileError, match="after the local steps.*shape"):
        step.push_delta(params(), dict(params(), w=np.zeros((2, 5), np.float32)))
    with pytest.raises(ValueError, match="FedAvg does not take a schedule"):
        job.init_model(params(), raftgrid.FedAvg(), schedule=raftgrid.schedule.Constant())
    for make, word in [
        (lambda: raftgrid.TrimmedMean(0.5), "trim_fraction"),
        (lambda: raftgrid.Clipped(0.0), "norm"),
        (lambda: raftgrid.Clipped(1.0, then=raftgrid.Clipped(1.0)), "then"),
    ]:
        with pytest.raises(ValueError, match=word):
            make()


def test_a_delta_is_the_old_parameters_minus_the_new_ones():
    job = raftgrid.init(rounds=1, num_shards=2)
    job.init_model(params(), raftgrid.FedAvg())
    own = {}
    for step in job.rounds():
        model = step.load()
        own[step.shard] = {name: array + (1 + step.shard) for name, array in model.items()}
        assert step.push_delta(None, own[step.shard], weight=(3, 1)[step.shard]).ok
    found = job.load_final()
    for name, array in params().items():
        # The weighted mean of the new models is 1.25 above the old one.
        np.testing.assert_allclose(found[name], array + 1.25, rtol=1e-6)


@pytest.mark.parametrize(
    "combine, strategy", [(None, None), (raftgrid.Mean(), "mean"), (raftgrid.Median(), "median")]
)
def test_the_message_has_only_the_combination_of_the_script(workerd, combine, strategy):
    raftgrid.init().init_model(params(), combine=combine)
    assert (workerd.rule.combine and workerd.rule.combine.strategy) == strategy
    assert workerd.rule.schedule is None and not workerd.rule.optimizer_message().HasField(
        "schedule"
    )


def test_the_state_belongs_to_the_shard():
    train(raftgrid.init(num_shards=3, rounds=3), {}, state=True)


def test_the_state_is_stored_before_its_gradient(workerd, monkeypatch):
    kept = {}
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", "127.0.0.1:1")
    monkeypatch.setattr(
        workerd_backend.artifacts,
        "put",
        lambda _client, name, file, *_: (
            kept.setdefault(str(len(kept) + 1), bytes(file)) and str(len(kept))
        ),
    )
    monkeypatch.setattr(
        workerd_backend.artifacts, "get", lambda _client, artifact: kept.get(artifact)
    )
    found = train(raftgrid.init(), {}, state=True)
    assert found == local(monkeypatch, {}, state=True) == local(monkeypatch, {})
    assert [chunk.shard_state_artifact for chunk in workerd.first_chunks] == [
        str(number) for number in range(1, 10)
    ]
    assert nested_values.unpack(kept["9"])[0] == {"seen": [2, 2]}
