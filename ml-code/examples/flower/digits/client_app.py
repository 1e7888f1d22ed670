"""Trains on one partition of the digits. The momentum stays with the client, in its state."""

import numpy as np
from flwr.app import Array, ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from sklearn.datasets import load_digits

BATCH_ROWS = 32
DIGITS = load_digits()

app = ClientApp()


def partition(context):
    rows = slice(context.node_config["partition-id"], None, context.node_config["num-partitions"])
    return DIGITS.data[rows] / 16, DIGITS.target[rows]


def gradient(weights, images, labels):
    scores = images @ weights
    errors = np.exp(scores - scores.max(axis=1, keepdims=True))
    errors /= errors.sum(axis=1, keepdims=True)
    errors[np.arange(len(labels)), labels] -= 1
    return images.T @ errors / len(labels)


@app.train()
def train(message, context):
    images, labels = partition(context)
    weights = message.content["arrays"]["weights"].numpy()
    momentum = context.state["momentum"]["weights"].numpy() if "momentum" in context.state else 0
    for batch in np.array_split(
        np.random.permutation(len(labels)), max(1, len(labels) // BATCH_ROWS)
    ):
        momentum = 0.5 * momentum + gradient(weights, images[batch], labels[batch])
        weights = weights - message.content["config"]["lr"] * momentum
    context.state["momentum"] = ArrayRecord({"weights": Array(momentum)})
    arrays = ArrayRecord({"weights": Array(weights)})
    metrics = MetricRecord({"num-examples": len(labels)})
    return Message(RecordDict({"arrays": arrays, "metrics": metrics}), reply_to=message)


@app.evaluate()
def evaluate(message, context):
    images, labels = partition(context)
    guesses = (images @ message.content["arrays"]["weights"].numpy()).argmax(axis=1)
    metrics = MetricRecord(
        {"accuracy": float(np.mean(guesses == labels)), "num-examples": len(labels)}
    )
    return Message(RecordDict({"metrics": metrics}), reply_to=message)
