"""LocalSGD (Stich 2019) and DiLoCo (Douillard et al. 2023): many local steps between two exchanges.

Alone, and on a cluster::

    python local_sgd.py
    gridctl train local_sgd.py --name local --shards 4 --trainers 2 --rounds 20 --watch

A small network learns to which of two spirals a point belongs. In each round, a shard does
`--steps` steps with its own points, and sends the change of the model. LocalSGD takes the mean of
the changes, and DiLoCo adds momentum. With 50 steps, this needs a fiftieth of the traffic of a
gradient per step. `--bits 8` divides it by four again.
"""

import argparse

import numpy as np

import raftgrid

HIDDEN = 32
ROWS = 4000
BATCH = 64
TEST_ROWS = 1000
Params = dict[str, np.ndarray]


def spirals(rng: np.random.Generator, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Returns points (float32[n, 2]), and their spirals (float32[n], 0 or 1)."""
    arm = rng.integers(0, 2, count)
    turn = np.sqrt(rng.random(count)) * 1.6 * np.pi
    angle = turn + np.pi * arm
    points = (
        np.stack([np.cos(angle), np.sin(angle)], axis=1) * (turn / np.pi)[:, None]
        + rng.standard_normal((count, 2)) * 0.05
    )
    return points.astype(np.float32), arm.astype(np.float32)


def make_params(seed: int) -> Params:
    """Returns random float32 weights."""
    rng = np.random.default_rng(seed)
    return {
        "w1": (rng.standard_normal((2, HIDDEN)) * 1.5).astype(np.float32),
        "b1": rng.standard_normal(HIDDEN).astype(np.float32),
        "w2": (rng.standard_normal(HIDDEN) / np.sqrt(HIDDEN)).astype(np.float32),
        "b2": np.zeros((), np.float32),
    }


def forward(params: Params, points: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Returns the hidden layer (float32[n, 32]), and the probability of spiral 1 (float32[n])."""
    hidden = np.tanh(points @ params["w1"] + params["b1"])
    return hidden, 1 / (1 + np.exp(-(hidden @ params["w2"] + params["b2"])))


def local_steps(
    params: Params, points: np.ndarray, arms: np.ndarray, steps: int, rate: float, seed: int
) -> tuple[Params, float]:
    """Returns the parameters after some steps of SGD with random batches, and the mean loss of
    these steps."""
    own = {name: array.copy() for name, array in params.items()}
    rng = np.random.default_rng(seed)
    loss = 0.0
    for _ in range(steps):
        drawn = rng.integers(0, len(points), BATCH)
        hidden, probability = forward(own, points[drawn])
        likely = np.where(arms[drawn] == 1, probability, 1 - probability)
        loss += float(-np.log(np.maximum(likely, 1e-7)).mean())
        error = (probability - arms[drawn]) * np.float32(rate / BATCH)
        back = error[:, None] * own["w2"] * (1 - hidden**2)
        own["w2"] -= error @ hidden
        own["b2"] -= error.sum()
        own["w1"] -= points[drawn].T @ back
        own["b1"] -= back.sum(axis=0)
    return own, loss / steps


def main() -> None:
    parser = argparse.ArgumentParser(description="LocalSGD and DiLoCo on two spirals")
    parser.add_argument("--outer", choices=["diloco", "mean"], default="diloco")
    parser.add_argument("--steps", type=int, default=50, help="local steps in each round")
    parser.add_argument("--learning-rate", type=float, default=0.3, help="of the local steps")
    parser.add_argument("--bits", type=int, choices=[32, 16, 8, 4], default=32)
    parser.add_argument("--rounds", type=int, default=20, help="without a cluster only")
    parser.add_argument("--shards", type=int, default=4, help="without a cluster only")
    args = parser.parse_args()
    job = raftgrid.init(rounds=args.rounds, num_shards=args.shards)
    points, arms = spirals(np.random.default_rng([job.seed, 1]), ROWS)
    params = make_params(job.seed)
    job.init_model(
        params,
        raftgrid.DiLoCo(lr=0.7, momentum=0.5) if args.outer == "diloco" else raftgrid.FedAvg(),
        bits=args.bits,
    )
    for step in job.rounds():
        step.load(params)
        own = slice(step.shard, None, step.num_shards)
        after, loss = local_steps(
            params, points[own], arms[own], args.steps, args.learning_rate, step.seed
        )
        step.push_delta(params, after, metrics={"loss": loss})
    job.load_final(params)
    points, arms = spirals(np.random.default_rng([job.seed, 2]), TEST_ROWS)
    accuracy = float(((forward(params, points)[1] > 0.5) == arms).mean())
    job.log("test accuracy", percent=f"{100 * accuracy:.2f}", rows=TEST_ROWS)
    job.log("model", sha256=job.model_sha256)
    job.result({"test_accuracy": accuracy, "test_rows": TEST_ROWS})


if __name__ == "__main__":
    main()
