"""Measures the rounds of one Flower app with `gridctl flower run`, and with Flower's own runtime.

    python benches/python/flower_rounds.py --bin target/release

The interpreter needs raftgrid[flower]. A round trains and evaluates with FedAvg, and the clients
return the model unchanged. Flower keeps its messages in an SQLite file. The first round is left
out, because it waits for the processes to start.
"""

import argparse
import contextlib
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

START_S = 120
"""Longest time until Flower's SuperLink listens."""

PROJECT = """
[project]
name = "rounds"
version = "1.0.0"
[tool.flwr.app]
publisher = "raftgrid"
[tool.flwr.app.components]
serverapp = "rounds:server"
clientapp = "rounds:client"
[tool.flwr.app.config]
rounds = {rounds}
nodes = {nodes}
floats = {floats}
times = "{times}"
"""

APP = """
import json, pathlib, time
import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

server = ServerApp()
client = ClientApp()

@server.main()
def main(grid, context):
    config, times = context.run_config, []
    arrays = ArrayRecord([np.random.random(config["floats"]).astype(np.float32)])
    strategy = FedAvg(min_train_nodes=config["nodes"], min_evaluate_nodes=config["nodes"], min_available_nodes=1)
    result = strategy.start(grid, arrays, config["rounds"], evaluate_fn=lambda *_: times.append(time.monotonic()))
    assert len(result.train_metrics_clientapp) == len(result.evaluate_metrics_clientapp) == config["rounds"]
    pathlib.Path(config["times"]).write_text(json.dumps(times))

@client.train()
def train(message, context):
    content = {"arrays": message.content["arrays"], "metrics": MetricRecord({"num-examples": 1})}
    return Message(RecordDict(content), reply_to=message)

@client.evaluate()
def evaluate(message, context):
    return Message(RecordDict({"metrics": MetricRecord({"num-examples": 1})}), reply_to=message)
"""


def run(*command):
    done = subprocess.run(
        list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    if done.returncode:
        sys.exit(f"{command} failed:\n{done.stdout}")
    return done.stdout


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def wait_for_port(port):
    deadline = time.monotonic() + START_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.1)
    sys.exit(f"Flower's SuperLink doesn't listen on port {port}")


@contextlib.contextmanager
def running(*command):
    """Runs a program in the background, and ends it with its children."""
    quiet = dict(stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    with subprocess.Popen(list(map(str, command)), start_new_session=True, **quiet) as process:
        try:
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def with_raftgrid(folder, args):
    gridctl = [args.bin / "gridctl", "--dir", folder / "cluster"]
    run(
        *gridctl,
        "dev",
        "up",
        "--detach",
        "--slots",
        args.nodes // 3 + 1,
        "--python",
        sys.executable,
    )
    try:
        flags = ["--name", "rounds", "--nodes", args.nodes, "--reproducible"]
        return run(*gridctl, "flower", "run", folder / "app", *flags)
    finally:
        run(*gridctl, "dev", "down")


def with_flower(folder, args):
    port = free_port()
    fleet = f"127.0.0.1:{free_port()}"
    os.environ.update(
        FLWR_HOME=str(folder), FLWR_TELEMETRY_ENABLED="0", FLWR_DISABLE_UPDATE_CHECK="1"
    )
    connection = f'[superlink]\ndefault = "here"\n[superlink.here]\naddress = "127.0.0.1:{port}"\ninsecure = true\n'
    (folder / "config.toml").write_text(connection)
    link = ["--port", port, "--fleet-api-address", fleet, "--database", folder / "state.db"]
    with contextlib.ExitStack() as stack:
        stack.enter_context(
            running(
                "flower-superlink", "--insecure", "--disable-runtime-dependency-installation", *link
            )
        )
        wait_for_port(port)
        for _ in range(args.nodes):
            node = ["--superlink", f"127.0.0.1:{port}", "--port", free_port()]
            stack.enter_context(running("flower-supernode", "--insecure", *node))
        return run("flwr", "run", folder / "app", "--stream")


def measure(runtime, rounds, args):
    """Returns the milliseconds of each round."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        times = folder / "times.json"
        (folder / "app").mkdir()
        (folder / "app" / "rounds.py").write_text(APP)
        project = PROJECT.format(
            rounds=rounds + 1, nodes=args.nodes, floats=args.floats, times=times
        )
        (folder / "app" / "pyproject.toml").write_text(project)
        log = runtime(folder, args)
        if not times.exists():
            sys.exit(f"the app didn't finish:\n{log}")
        ends = json.loads(times.read_text())[1:]
    return sorted(1000 * (end - start) for start, end in zip(ends, ends[1:]))


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--bin", type=Path, default=Path("target/release"), help="folder with gridctl"
    )
    parser.add_argument("--nodes", type=int, default=2)
    parser.add_argument("--floats", type=int, default=1000, help="size of the model")
    parser.add_argument("--rounds", type=int, default=300, help="rounds with raftgrid")
    parser.add_argument(
        "--flower-rounds", type=int, default=5, help="rounds with Flower's runtime; 0: none"
    )
    args = parser.parse_args()
    # Flower starts its programs by their names.
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    print(f"{'RUNTIME':10}{'ROUNDS':>8}{'MEDIAN MS':>12}{'P99 MS':>12}")
    for name, runtime, rounds in (
        ("raftgrid", with_raftgrid, args.rounds),
        ("Flower", with_flower, args.flower_rounds),
    ):
        if rounds:
            times = measure(runtime, rounds, args)
            median = statistics.median(times)
            p99 = times[len(times) * 99 // 100]
            print(f"{name:10}{rounds:8}{median:12,.1f}{p99:12,.1f}", flush=True)


if __name__ == "__main__":
    main()
