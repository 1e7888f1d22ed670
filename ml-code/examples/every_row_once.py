"""Trains a softmax regression on the digits in epochs, with each row once in each epoch.

Alone, and on a cluster::

    python every_row_once.py
    gridctl train every_row_once.py --name epochs --shards 3 --trainers 2 --rounds 120 --watch
    gridctl job audit epochs

The line `rows` of the audit has the same epochs, whichever workers die or join.
"""

import numpy as np
from sklearn.datasets import load_digits

import raftgrid

BATCH_ROWS = 64
CLASSES = 10


def main() -> None:
    digits = load_digits()
    images = digits.data / 16.0
    labels = digits.target
    job = raftgrid.init(rounds=120, num_shards=3)
    params = {"weights": np.zeros((images.shape[1], CLASSES))}
    job.init_model(params, raftgrid.Adam(lr=0.05))
    for step in job.rounds():
        step.load(params)
        rows = step.rows(len(labels), BATCH_ROWS)
        scores = images[rows] @ params["weights"]
        chances = np.exp(scores - scores.max(axis=1, keepdims=True))
        chances /= chances.sum(axis=1, keepdims=True)
        wanted = np.eye(CLASSES)[labels[rows]]
        loss = -np.log((chances * wanted).sum(axis=1)).mean()
        gradient = images[rows].T @ (chances - wanted) / len(rows)
        step.push(
            {"weights": gradient}, weight=len(rows), metrics={"loss": loss, "epoch": step.epoch}
        )
    job.load_final(params)
    job.result({"train_accuracy": ((images @ params["weights"]).argmax(axis=1) == labels).mean()})


if __name__ == "__main__":
    main()
