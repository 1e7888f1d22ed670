"""Writes strategies.json, which has inputs and results of optimizers, combinations, encodings and
schedules.

    python tests/golden/make_strategies.py

Run it only if you change the arithmetic on purpose, and give what you change a new name. Bytes are
hexadecimal, and floats are the 16 digits of their bits. tests/test_strategies.py and
crates/pure/aggregation/tests/aggregation/strategies.rs read the file.
"""

import dataclasses
import hashlib
import json
import struct
from pathlib import Path

import numpy as np

from raftgrid._aggregation import round_rule
from raftgrid._aggregation.combinations import combine, l2_norm
from raftgrid._tensors import gradient_encoding, tensor_file
from raftgrid.combine import Combine
from raftgrid.optimizer import SGD, Adam, AdamW, Average, DiLoCo, FedAdam, FedAvg, FedAvgM
from raftgrid.schedule import Constant, Cosine, Linear, StepDecay

F32 = np.float32
F64 = np.float64
LAYOUT = {
    "w1": (F32, (3, 4)),
    "b1": (F32, (4,)),
    "scale": (F32, ()),
    "none": (F32, (0, 2)),
    "wide": (F64, (2, 2)),
    "ä": (F64, ()),
}
BLOCKS = {"w1": (F32, (3, 173)), "b1": (F32, (5,)), "wide": (F64, (1,))}
"""`w1` has two whole blocks of a quantized tensor, and 7 more elements."""


def bits(value: float) -> str:
    return struct.pack(">d", value).hex()


def settings(optimizer) -> dict:
    """Returns the fields of the message."""
    found = {
        "algorithm": type(optimizer).__name__.lower(),
        "nesterov": bool(getattr(optimizer, "nesterov", False)),
    }
    names = {
        "learning_rate": "lr",
        "momentum": "momentum",
        "weight_decay": "weight_decay",
        "beta1": "beta1",
        "beta2": "beta2",
    }
    for field, name in names.items():
        found[field] = bits(getattr(optimizer, name, 1.0 if field == "learning_rate" else 0.0))
    found["epsilon"] = bits(getattr(optimizer, "eps", getattr(optimizer, "tau", 0.0)))
    return found


def tensors(rng: np.random.Generator, layout: dict, scale: float) -> dict:
    return {
        name: np.asarray(rng.standard_normal(shape) * scale, dtype=dtype)
        for name, (dtype, shape) in layout.items()
    }


def optimizer_case(
    name: str, optimizer, rounds: int, seed: int, weights=(3.0, 1 / 3), scale: float = 0.3
) -> dict:
    rng = np.random.default_rng(seed)
    model = tensor_file.to_bytes(tensors(rng, LAYOUT, 1.0))
    state = None
    steps = []
    for number in range(rounds):
        contributions = [
            (weight, tensor_file.to_bytes(tensors(rng, LAYOUT, scale))) for weight in weights
        ]
        model_next, state_next = round_rule.next_model(model, state, contributions, optimizer)
        steps.append(
            {
                "round": number,
                "model": model.hex(),
                "state": None if state is None else state.hex(),
                "contributions": [
                    {"weight": bits(weight), "file": data.hex()} for weight, data in contributions
                ],
                "model_next": model_next.hex(),
                "state_next": state_next.hex(),
            }
        )
        model = model_next
        state = state_next
    return {"name": name, "optimizer": settings(optimizer), "rounds": steps}


def optimizer_cases() -> list:
    return [
        optimizer_case("adam", Adam(0.01), 3, 11),
        optimizer_case("adam, decay, other betas", Adam(0.1, 0.0, 0.5, 1e-3, 0.1), 3, 12),
        optimizer_case("adam, tiny gradients", Adam(1e-3), 2, 13, scale=1e-21),
        optimizer_case("adamw", AdamW(0.02, weight_decay=0.05), 3, 14),
        optimizer_case("adamw without decay", AdamW(0.02, weight_decay=0.0), 2, 15),
        optimizer_case("average", Average(), 2, 16),
        optimizer_case("fedavg", FedAvg(), 2, 16),
        optimizer_case("fedavgm", FedAvgM(0.8, 0.7), 3, 17),
        optimizer_case("fedadam", FedAdam(0.05), 3, 18),
        optimizer_case("diloco", DiLoCo(0.7, 0.9), 3, 19),
        optimizer_case("sgd", SGD(0.1, 0.9, True, 0.01), 2, 20),
    ]


def combine_case(
    name: str, rule: Combine, layout: dict, shards: int, seed: int, spoil=None
) -> dict:
    rng = np.random.default_rng(seed)
    gradients = [tensors(rng, layout, 1.0) for _ in range(shards)]
    if spoil is not None:
        spoil(gradients)
    weights = [1.0 + index / 3 for index in range(shards)]
    files = [tensor_file.to_bytes(gradient) for gradient in gradients]
    combined = combine(
        rule, [(weight, tensor_file.from_bytes(data)) for weight, data in zip(weights, files)]
    )
    return {
        "name": name,
        "combine": message(rule),
        "contributions": [
            {"weight": bits(weight), "file": data.hex()} for weight, data in zip(weights, files)
        ],
        "norms": [bits(l2_norm(tensor_file.from_bytes(data))) for data in files],
        "combined": tensor_file.to_bytes(combined).hex(),
    }


def message(settings) -> dict:
    """Returns the fields of a dataclass: the bits of floats, and integers as text."""
    found = dataclasses.asdict(settings)
    return {
        name: bits(value) if isinstance(value, float) else str(value)
        for name, value in found.items()
    }


def signed_zeros(gradients: list) -> None:
    column = [-0.0, 0.0, -0.0, 1e-45, -1e-45, 0.0, -0.0, 3e38]
    for gradient, value in zip(gradients, column):
        gradient["w1"][0, 0] = value
        gradient["b1"][:] = [value, -0.0, 3e38, -1.0]


def combine_cases() -> list:
    odd = {"w": (F32, (37, 5)), "v": (F64, (3,)), "s": (F32, ())}
    large = {"w": (F32, (4200,)), "v": (F64, (700,))}
    return [
        combine_case(
            "trimmed mean of 8", Combine("trimmed_mean", 0.25), LAYOUT, 8, 31, signed_zeros
        ),
        combine_case(
            "trimmed mean of 5, one at each end", Combine("trimmed_mean", 0.39), odd, 5, 32
        ),
        combine_case("trimmed mean, nothing trimmed", Combine("trimmed_mean", 0.1), odd, 3, 33),
        combine_case("trimmed mean of 1", Combine("trimmed_mean", 0.49), LAYOUT, 1, 34),
        combine_case(
            "trimmed mean of 29: 0.29 * 100 is below 29",
            Combine("trimmed_mean", 0.29),
            {"w": (F32, (2,))},
            100,
            35,
        ),
        combine_case("median of 7", Combine("median"), odd, 7, 36),
        combine_case("median of 8", Combine("median"), LAYOUT, 8, 37, signed_zeros),
        combine_case("median of 2", Combine("median"), LAYOUT, 2, 38),
        combine_case("clipped mean", Combine("mean", 0.0, 4.5), LAYOUT, 6, 39),
        combine_case(
            "clipped mean over blocks of the tree", Combine("mean", 0.0, 68.0), large, 2, 40
        ),
        combine_case("clipped median", Combine("median", 0.0, 0.5), odd, 3, 41),
    ]


def schedule_cases() -> list:
    rounds = [0, 1, 2, 3, 4, 5, 7, 9, 10, 11, 19, 20, 49, 50, 51, 73, 99, 100, 101, 10**6, 2**63]
    schedules = [
        Constant(),
        Constant(7),
        Cosine(100),
        Cosine(97, 0.1, 3),
        Cosine(1000003, 0.01, 10),
        StepDecay(10, 0.5),
        StepDecay(3, 0.9, 5),
        Linear(100),
        Linear(97, 0.1, 3),
    ]
    found = []
    for schedule in schedules:
        kind = schedule.to_proto().kind
        factors = [
            {"round": str(number), "factor": bits(schedule.factor(number))} for number in rounds
        ]
        found.append({"schedule": {"kind": kind, **message(schedule)}, "factors": factors})
    # A digest of all factors of a cosine with 1,000 rounds.
    every = hashlib.sha256(
        b"".join(struct.pack(">d", Cosine(1000).factor(number)) for number in range(1000))
    )
    return found + [{"cosine_1000_sha256": every.hexdigest()}]


def encoding_digests() -> dict:
    """Returns all finite 16-bit values as float32, in the order of their bits."""
    codes = np.arange(65536, dtype=np.uint16)
    halves = codes.view(np.float16)
    halves = halves[np.isfinite(halves)].astype("<f4")
    brains = (codes.astype(np.uint32) << np.uint32(16)).view(np.float32)
    brains = brains[np.isfinite(brains)].astype("<f4")
    return {
        "f16_sha256": hashlib.sha256(halves.tobytes()).hexdigest(),
        "bf16_sha256": hashlib.sha256(brains.tobytes()).hexdigest(),
    }


def with_changes(gradients: dict, shard: int) -> dict:
    """Replaces gradients by changes: of `wide` and `b1` in all shards, and of `w1` in one."""
    changed = {
        "wide": gradients["wide"],
        "b1": np.empty(0),
        **({"w1": np.empty(0)} if shard == 1 else {}),
    }
    kept = {name: array for name, array in gradients.items() if name not in changed}
    return {**kept, **{f"{name}/change": array for name, array in changed.items()}}


def as_another_writer(data: bytes) -> bytes:
    """Returns a file that only a reader knows: `b1` is a quantized change, and has the lowest code.
    With 4 bits, its unused nibble isn't 0."""
    raw = gradient_encoding._raw_tensors(data)
    kind, codes = raw.pop("b1")
    codes = codes.copy()
    codes[-1] = 0x58 if kind == "U8" else -128
    raw["b1/change"] = (kind, codes)
    raw["b1/change/scale"] = raw.pop("b1/scale")
    return bytes(gradient_encoding._to_file(raw))


def round_case(
    name: str,
    encoding: str,
    optimizer,
    schedule,
    rule: Combine,
    seed: int,
    has_changes: bool = False,
    layout: dict = LAYOUT,
    shards: int = 4,
    rounds: tuple = (4, 5),
    rewrite=bytes,
) -> dict:
    """Computes rounds with encoded gradients."""
    rng = np.random.default_rng(seed)
    model = tensor_file.to_bytes(tensors(rng, layout, 1.0))
    state = None
    kind = schedule.to_proto().kind
    steps = []
    for number in rounds:
        gradients = [tensors(rng, layout, 0.3) for _ in range(shards)]
        if has_changes:
            gradients = [with_changes(gradient, shard) for shard, gradient in enumerate(gradients)]
        files = [rewrite(gradient_encoding.encode(gradient, encoding)) for gradient in gradients]
        decoded = [gradient_encoding.decode(tensor_file.from_bytes(model), data) for data in files]
        contributions = [(0.5 + index, data) for index, data in enumerate(files)]
        model_next, state_next = round_rule.next_model(
            model, state, contributions, optimizer, schedule, rule, number
        )
        steps.append(
            {
                "round": str(number),
                "model": model.hex(),
                "state": None if state is None else state.hex(),
                "contributions": [
                    {"weight": bits(weight), "file": data.hex()} for weight, data in contributions
                ],
                "decoded": [tensor_file.to_bytes(gradient).hex() for gradient in decoded],
                "model_next": model_next.hex(),
                "state_next": state_next.hex(),
            }
        )
        model = model_next
        state = state_next
    return {
        "name": name,
        "optimizer": settings(optimizer),
        "schedule": {"kind": kind, **message(schedule)},
        "combine": message(rule),
        "rounds": steps,
    }


def round_cases() -> list:
    clipped = Combine(clip_norm=1.0)
    trimmed = Combine("trimmed_mean", 0.25)
    median = Combine("median")
    blocks = dict(layout=BLOCKS, shards=2, rounds=(4,))
    other = dict(
        layout={"w1": (F32, (3,)), "b1": (F32, (5,))},
        shards=2,
        rounds=(4,),
        rewrite=as_another_writer,
    )
    return [
        round_case("f16, adam, cosine", "F16", Adam(0.1), Cosine(20, 0.1, 2), Combine(), 51),
        round_case(
            "bf16, diloco, warm-up, median", "BF16", DiLoCo(0.7, 0.9), Constant(10), median, 52
        ),
        round_case("i8, sgd, steps, clipped", "I8", SGD(0.5, 0.9), StepDecay(2, 0.5), clipped, 53),
        round_case("i4, fedadam, trimmed", "I4", FedAdam(), Constant(), trimmed, 54),
        round_case("rate 0", "F16", AdamW(), Cosine(3), Combine(), 55),
        round_case(
            "changes, adamw, clipped", "F16", AdamW(), Constant(), Combine(clip_norm=0.5), 56, True
        ),
        round_case("changes, fedadam, median", "I8", FedAdam(), Constant(), median, 57, True),
        round_case(
            "changes, sgd, clipped",
            "BF16",
            SGD(0.5, 0.9),
            Constant(),
            Combine(clip_norm=0.1),
            58,
            True,
        ),
        round_case("i8, three blocks", "I8", SGD(0.5), Constant(), Combine(), 59, **blocks),
        round_case("i4, three blocks, clipped", "I4", SGD(0.5), Constant(), clipped, 60, **blocks),
        round_case(
            "changes in i8, lowest code", "I8", DiLoCo(0.7, 0.9), Constant(), Combine(), 61, **other
        ),
        round_case(
            "changes in i4, lowest code", "I4", DiLoCo(0.7, 0.9), Constant(), Combine(), 62, **other
        ),
    ]


def main() -> None:
    golden = {
        "optimizers": optimizer_cases(),
        "combines": combine_cases(),
        "schedules": schedule_cases(),
        "encodings": encoding_digests(),
        "rounds": round_cases(),
    }
    path = Path(__file__).with_name("strategies.json")
    path.write_text(json.dumps(golden, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    print(f"{path}: {path.stat().st_size} bytes")


if __name__ == "__main__":
    main()
