"""A ServerApp with `server_fn` and a strategy of `flwr.server`."""

from flwr.server import ServerAppComponents, ServerConfig
from flwr.server.strategy import FedAvg
from flwr.serverapp import ServerApp


def server_fn(context):
    return ServerAppComponents(
        strategy=FedAvg(), config=ServerConfig(num_rounds=context.run_config["rounds"])
    )


app = ServerApp(server_fn=server_fn)
