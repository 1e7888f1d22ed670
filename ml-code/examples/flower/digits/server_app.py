"""Averages the models of some clients in each round. Nothing in this app knows raftgrid."""

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

app = ServerApp()


@app.main()
def main(grid, context):
    config = context.run_config
    FedAvg(fraction_train=config["fraction-train"]).start(
        grid=grid,
        initial_arrays=ArrayRecord({"weights": Array(np.random.normal(0, 0.01, (64, 10)))}),
        train_config=ConfigRecord({"lr": config["lr"]}),
        num_rounds=config["rounds"],
    )
