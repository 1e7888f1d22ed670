"""Flower apps for test_privacy.py. The ServerApps attack, and the ClientApps note their secrets in
MARKS."""

import json
import os
import random
import sys
from pathlib import Path

import numpy as np
from flower_apps import LARGE, MARKS, answer, ask, die_once, told, wait_for
from flwr.app import ArrayRecord, ConfigRecord, Message, RecordDict
from flwr.client import NumPyClient
from flwr.client.mod import secaggplus_mod
from flwr.clientapp import ClientApp
from flwr.clientapp.mod import LocalDpMod
from flwr.common import ndarrays_to_parameters
from flwr.server import LegacyContext, ServerConfig
from flwr.server.strategy import FedAvg
from flwr.server.workflow import DefaultWorkflow, SecAggPlusWorkflow

from raftgrid.flower._mail import Mail
from raftgrid.seeds import seed_generators, shard_seed

DATA = np.array([0.11, 0.22, 0.33])
EPSILON = 0.1
DELTA = 1e-5


def move_once(node):
    """Dies, and leaves the next attempt no state, as on another machine."""
    if not (MARKS / "moved").exists():
        for path in Path(os.environ["XDG_STATE_HOME"]).glob(f"*-{node}-*.state"):
            path.unlink()
        die_once("moved")


noisy = ClientApp()


@noisy.train(mods=[LocalDpMod(clipping_norm=10.0, sensitivity=1.0, epsilon=EPSILON, delta=DELTA)])
def train(message, context):
    return Message(RecordDict({"arrays": ArrayRecord([DATA.copy()])}), reply_to=message)


def subtract_noise(grid, context):
    """Computes the noise of a client from the default seed, and from its own generator."""
    own = np.random.get_state()
    deviation = np.sqrt(2 * np.log(1.25 / DELTA)) / EPSILON
    content = RecordDict({"arrays": ArrayRecord([np.zeros(3)])})
    (reply,) = grid.send_and_receive([Message(content, grid.get_node_ids()[0], "train")])
    received = reply.content["arrays"].to_numpy_ndarrays()[0]
    seed_generators(shard_seed(0, 1, 1))
    guesses = [received - np.random.normal(0, deviation, 3)]
    np.random.set_state(own)
    guesses.append(received - np.random.normal(0, deviation, 3))
    # Noise of the server is no secret either if anybody can compute it.
    np.random.set_state(own)
    drawn = np.random.rand()
    seed_generators(shard_seed(0, 0, 0))
    found = {
        "data": any(np.allclose(guess, DATA) for guess in guesses),
        "server": drawn == np.random.rand(),
    }
    (MARKS / "found").write_text(json.dumps(found))


class Constant(NumPyClient):
    def __init__(self, context):
        self.value = context.node_config["partition-id"] + 1.0

    def fit(self, parameters, config):
        return [np.full(3, self.value)], 1000, {}


def note_keys(message, context, call_next):
    """Also prints the keys. The first SuperNode moves when it has shared its keys."""
    if (
        context.node_id == 1000
        and message.content["secaggplus_configs"]["stage"] == "collect_masked_vectors"
    ):
        move_once(0)
    reply = call_next(message, context)
    for name in ("sk1", "sk2", "rd_seed"):
        if key := context.state["secaggplus_state"].get(name):
            (MARKS / f"key {name} {key[-40:].hex()}").write_bytes(key)
            print(key.hex(), file=sys.stderr if name == "sk1" else sys.stdout)
    return reply


masked = ClientApp(
    client_fn=lambda context: Constant(context).to_client(), mods=[note_keys, secaggplus_mod]
)


def aggregate_securely(grid, context):
    """Runs two rounds of SecAgg+, and keeps the run alive for a reader."""
    means = []

    def note_mean(round, arrays, config):
        means.append(round and float(arrays[0][0]))
        if round == 1:
            die_once("server died")

    start = ndarrays_to_parameters([np.zeros(3)])
    strategy = FedAvg(
        fraction_evaluate=0, min_fit_clients=3, initial_parameters=start, evaluate_fn=note_mean
    )
    context = LegacyContext(context=context, config=ServerConfig(num_rounds=2), strategy=strategy)
    DefaultWorkflow(fit_workflow=SecAggPlusWorkflow(num_shares=3, reconstruction_threshold=2))(
        grid, context
    )
    (MARKS / "means").write_text(json.dumps(means[1:]))
    (MARKS / "aggregated").touch()
    wait_for("read")


counting = ClientApp()


@counting.query("count")
def count(message, context):
    counted = context.state["count"]["is"] + 1 if context.state else 1
    context.state["count"] = ConfigRecord({"is": counted})
    then = message.content["config"]["then"]
    if then == "die":
        die_once("client died")
    elif then == "move":
        move_once(0)
    elif then == "die after the upload":
        store = Mail.store
        Mail.store = lambda *args: (store(*args), die_once("uploaded"))[0]
        return answer(message, noise=np.random.bytes(8 * LARGE))
    return answer(message, count=counted)


def count_through_kills(grid, context):
    """Its messages are random, and it dies once, too. It never takes the reply that tells of the
    move."""
    (node,) = grid.get_node_ids()
    actions = ("", "die", "die after the upload", "")
    replies = grid.send_and_receive(
        [ask(node, "count", then=then, noise=random.random()) for then in actions]
    )
    die_once("server died")
    grid.push_messages([ask(node, "count", then="move")])
    replies += grid.send_and_receive([ask(node, "count", then="")])
    (MARKS / "counts").write_text(json.dumps(told(replies)))
