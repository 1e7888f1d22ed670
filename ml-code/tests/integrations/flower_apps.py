"""Flower apps for test_flower.py. Files in the folder FLOWER_MARKS outlive their processes."""

import json
import os
import signal
import threading
import time
from pathlib import Path

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Message, RecordDict
from flwr.clientapp import ClientApp

MARKS = Path(os.environ["FLOWER_MARKS"])
LARGE = 40_000
"""Floats that don't fit into a key."""


def die_once(name):
    if not (MARKS / name).exists():
        (MARKS / name).touch()
        os.kill(os.getpid(), signal.SIGKILL)


def wait_for(name):
    while not (MARKS / name).exists():
        time.sleep(0.01)


def ask(node, action, ttl=None, **values):
    return Message(RecordDict({"config": ConfigRecord(values)}), node, f"query.{action}", ttl=ttl)


def answer(message, **values):
    return Message(RecordDict({"config": ConfigRecord(values)}), reply_to=message)


def told(replies):
    return [
        reply.error.code if reply.has_error() else dict(reply.content["config"])
        for reply in replies
    ]


client = ClientApp()


@client.query("config")
def config(message, context):
    return answer(message, **context.node_config, **context.run_config)


@client.query("count")
def count(message, context):
    """Changes a large state, and then does what the message says."""
    counts = context.state["counts"]["0"].numpy() + 1 if context.state else np.ones(LARGE)
    context.state["counts"] = ArrayRecord({"0": Array(counts)})
    then = message.content["config"].get("then")
    if then == "die":
        die_once("client died")
    elif then == "raise":
        raise ValueError("no data")
    elif then:
        wait_for(then)
    return answer(message, count=int(counts[-1]))


def probe(grid, context):
    """Uses all of the grid, and writes down its answers. It does that three times, and dies
    twice."""
    first, second = grid.get_node_ids()
    seen = {"config": told(grid.send_and_receive([ask(second, "config"), ask(first, "config")]))}
    steps = [ask(first, "count", then=then) for then in ("", "die", "raise", "")]
    seen["counts"] = told(grid.send_and_receive(steps))

    # The second SuperNode is stuck until "go" exists, which it always does in the next attempt.
    ids = list(grid.push_messages([ask(second, "count", then="go")]))
    seen["early pulls"] = [told(grid.pull_messages(ids)) for _ in range(2)]
    seen["timeout"] = told(grid.send_and_receive([ask(second, "count")], timeout=0.1))
    seen["ttl"] = told(grid.send_and_receive([ask(second, "count", ttl=0.1)]))
    (MARKS / "go").touch()
    seen["last"] = told(grid.send_and_receive([ask(second, "count")]))
    seen["late pulls"] = [told(grid.pull_messages(ids)) for _ in range(2)]

    (MARKS / f"seen {os.environ['RAFTGRID_ATTEMPT']}").write_text(json.dumps(seen))
    die_once("server died")
    die_once("server died again")


def erratic(grid, context):
    """Its second attempt sends another content, and then another type of message."""
    is_again = (MARKS / "server died").exists()
    node = grid.get_node_ids()[0]
    grid.send_and_receive([ask(node, "count")])
    grid.send_and_receive([ask(node, "count", noise=os.urandom(8))])
    (reply,) = told(grid.send_and_receive([ask(node, "config" if is_again else "count")]))
    die_once("server died")
    assert reply["partition-id"] == 0


def raises(grid, context):
    grid.send_and_receive([ask(node, "count") for node in grid.get_node_ids()])
    raise ZeroDivisionError("no clients")


def gated(grid, context):
    """Runs an example. Its call number N to the grid marks "at N", and waits for "allow N"."""
    from server_app import app

    send_and_receive = grid.send_and_receive
    lock = threading.Lock()
    calls = iter(range(10**9))

    def wait_and_send(messages, **options):
        with lock:
            call = next(calls)
        (MARKS / f"at {call}").touch()
        wait_for(f"allow {call}")
        return send_and_receive(messages, **options)

    grid.send_and_receive = wait_and_send
    app(grid, context)


def many(grid, context):
    """Sends 600 messages, and dies once on the way."""
    for number in range(300):
        replies = grid.send_and_receive([ask(node, "config") for node in grid.get_node_ids()])
        assert [reply["partition-id"] for reply in told(replies)] == [0, 1]
        if number == 200:
            die_once("server died")


def stuck(grid, context):
    """Sends 1,200 messages, and waits to be cancelled."""
    for _ in range(2):
        grid.send_and_receive(
            [ask(node, "config") for node in grid.get_node_ids() for _ in range(300)]
        )
    (MARKS / "sent").touch()
    wait_for("nothing")


def without_a_site(grid, context):
    """Asks while the second SuperNode is away, and after it has come. It dies once in between."""
    nodes = grid.get_node_ids()
    first = told(grid.send_and_receive([ask(node, "count") for node in nodes]))
    die_once("server died")
    (MARKS / "asked").touch()
    while (second := told(grid.send_and_receive([ask(nodes[1], "count")]))) == first[1:2]:
        time.sleep(0.5)
    (MARKS / "seen").write_text(json.dumps(first + second))


def until_a_site_leaves(grid, context):
    """Asks all SuperNodes, and again after one has left the grid. It dies once in between."""
    first = told(grid.send_and_receive([ask(node, "count") for node in grid.get_node_ids()]))
    (MARKS / "asked").touch()
    while len(nodes := grid.get_node_ids()) == 2:
        time.sleep(0.2)
    die_once("server died")
    second = told(grid.send_and_receive([ask(node, "count") for node in nodes]))
    (MARKS / "seen").write_text(json.dumps(first + second))
