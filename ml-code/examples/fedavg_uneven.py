"""Federated averaging (McMahan et al. 2017) in NumPy, with shards of different sizes and labels.

Alone, and on a cluster::

    python fedavg_uneven.py
    gridctl train fedavg_uneven.py --name fedavg --shards 8 --trainers 3 --rounds 15 --watch

Imagine eight hospitals with 20 to 2,560 patients each, mostly with two of five diseases. In each
round, a hospital trains the model with its own data, and sends only the change. Changes are
weighted with the number of patients.
"""

import argparse

import numpy as np

import raftgrid

FEATURES = 12
CLASSES = 5
ROWS_MIN = 20
TEST_ROWS = 2000
Params = dict[str, np.ndarray]


def draw(rng: np.random.Generator, labels: np.ndarray) -> np.ndarray:
    """Returns random features (float32[n, 12]) around a fixed center for each label."""
    centers = np.random.default_rng(2017).standard_normal((CLASSES, FEATURES)) * 1.2
    return (centers[labels] + rng.standard_normal((len(labels), FEATURES))).astype(np.float32)


def shard_size(shard: int) -> int:
    """Returns the size of a shard: 20, 40, 80, ... 2,560, and then again from 20."""
    return ROWS_MIN * 2 ** (shard % 8)


def shard_data(job_seed: int, shard: int) -> tuple[np.ndarray, np.ndarray]:
    """Returns the features and labels of a shard. Nine of ten rows belong to two classes."""
    rng = np.random.default_rng([job_seed, shard])
    count = shard_size(shard)
    own = (shard + np.arange(2)) % CLASSES
    labels = np.where(
        rng.random(count) < 0.9, rng.choice(own, count), rng.integers(0, CLASSES, count)
    )
    return draw(rng, labels), labels


def log_probabilities(params: Params, features: np.ndarray) -> np.ndarray:
    """Returns the log-probabilities of the classes (float32[n, 5])."""
    scores = features @ params["weights"] + params["bias"]
    scores -= scores.max(axis=1, keepdims=True)
    return scores - np.log(np.exp(scores).sum(axis=1, keepdims=True))


def local_epochs(
    params: Params, features: np.ndarray, labels: np.ndarray, epochs: int, rate: float, seed: int
) -> tuple[Params, float]:
    """Returns the parameters after SGD with batches of 20 rows, and the mean loss of the last
    epoch."""
    own = {name: array.copy() for name, array in params.items()}
    rng = np.random.default_rng(seed)
    loss = 0.0
    for _ in range(epochs):
        order = rng.permutation(len(labels))
        losses = []
        for batch in np.split(order, range(ROWS_MIN, len(order), ROWS_MIN)):
            found = log_probabilities(own, features[batch])
            rows = np.arange(len(batch))
            losses.append(-found[rows, labels[batch]].mean())
            error = np.exp(found)
            error[rows, labels[batch]] -= 1
            error *= np.float32(rate / len(batch))
            own["weights"] -= features[batch].T @ error
            own["bias"] -= error.sum(axis=0)
        loss = float(np.mean(losses))
    return own, loss


STRATEGIES = {
    "fedavg": raftgrid.FedAvg(),
    "fedavgm": raftgrid.FedAvgM(lr=0.5, momentum=0.5),
    "fedadam": raftgrid.FedAdam(lr=0.05),
}


def main() -> None:
    parser = argparse.ArgumentParser(description="federated averaging over uneven shards")
    parser.add_argument("--strategy", choices=sorted(STRATEGIES), default="fedavg")
    parser.add_argument("--epochs", type=int, default=3, help="of local training in each round")
    parser.add_argument("--learning-rate", type=float, default=0.05, help="of the local training")
    parser.add_argument("--rounds", type=int, default=15, help="without a cluster only")
    parser.add_argument("--shards", type=int, default=8, help="without a cluster only")
    args = parser.parse_args()
    job = raftgrid.init(rounds=args.rounds, num_shards=args.shards)
    params = {
        "weights": np.zeros((FEATURES, CLASSES), np.float32),
        "bias": np.zeros(CLASSES, np.float32),
    }
    job.init_model(params, STRATEGIES[args.strategy])
    for step in job.rounds():
        step.load(params)
        features, labels = shard_data(job.seed, step.shard)
        own, loss = local_epochs(
            params, features, labels, args.epochs, args.learning_rate, step.seed
        )
        step.push_delta(params, own, weight=len(labels), metrics={"loss": loss})
    job.load_final(params)
    rng = np.random.default_rng([job.seed, 1 << 20])
    labels = rng.integers(0, CLASSES, TEST_ROWS)
    accuracy = float((log_probabilities(params, draw(rng, labels)).argmax(axis=1) == labels).mean())
    job.log("test accuracy", percent=f"{100 * accuracy:.2f}", rows=TEST_ROWS)
    job.log("model", sha256=job.model_sha256)
    job.result(
        {"test_accuracy": accuracy, "rows": [shard_size(shard) for shard in range(job.num_shards)]}
    )


if __name__ == "__main__":
    main()
