"""A NumPyClient that learns the sum of its features from generated rows."""

import numpy as np
from flwr.client import NumPyClient
from flwr.clientapp import ClientApp

ROWS = 50


class Regression(NumPyClient):
    def __init__(self, partition, features):
        self.rows = np.random.default_rng(partition).normal(size=(ROWS, features))
        self.targets = self.rows.sum(axis=1)

    def get_parameters(self, config):
        return [np.random.normal(size=self.rows.shape[1])]

    def fit(self, parameters, config):
        (weights,) = parameters
        for index in np.random.permutation(ROWS):
            row = self.rows[index]
            weights = weights - row * (row @ weights - self.targets[index]) / (row @ row)
        return [weights], ROWS, {}

    def evaluate(self, parameters, config):
        return float(np.mean((self.rows @ parameters[0] - self.targets) ** 2)), ROWS, {}


def client_fn(context):
    return Regression(
        context.node_config["partition-id"], context.run_config["features"]
    ).to_client()


app = ClientApp(client_fn=client_fn)
