"""examples/agent with a cluster of real processes."""

import time

import pytest
from dev_cluster import SOURCES

pytestmark = pytest.mark.processes
EXAMPLE = SOURCES.parent / "examples/agent"

# Adds a task that creates the file `started`, and runs until the file `go` exists.
WITH_LONG_TASK = """
import os, time, agent

def long(data):
    open(data["started"], "w").close()
    while not os.path.exists(data["go"]):
        time.sleep(0.05)
    return "done"

agent.FUNCTIONS["long"] = long
agent.main()
"""


def until(condition):
    while not condition():
        time.sleep(0.05)


@pytest.mark.main
def test_it_reports_results_and_failures_also_after_the_leader_is_killed(cluster, spawn):
    running = cluster(workers=0)
    spawn(EXAMPLE / "agent.py", "mine", running.endpoints())

    def run(name, data):
        submit = ["task", "run", "--type", "count-words", "--id", name]
        running.run(*submit, "--data", data, check=False)
        return running.json("task", "describe", name)

    assert run("first", '{"text": "to be or not to be"}')["result"] == {"words": 6}
    assert run("wrong", "{}")["failure_reason"] == "KeyError('text')"
    running.run("dev", "kill", running.leader())
    assert run("later", '{"text": "again"}')["result"] == {"words": 1}


def test_a_long_task_keeps_its_lease_and_that_of_a_killed_agent_moves(cluster, spawn, tmp_path):
    running = cluster(workers=0)
    agents = {}
    for name in ("stays", "dies"):
        agents[name] = spawn("-c", WITH_LONG_TASK, name, running.endpoints(), cwd=EXAMPLE)
        data = f'{{"started": "{tmp_path / name}", "go": "{tmp_path / "go"}"}}'
        running.run(
            "task",
            "run",
            "-d",
            "--max-retries",
            "3",
            "--type",
            "long",
            "--id",
            name,
            "--data",
            data,
        )
        until((tmp_path / name).exists)
    agents["dies"].kill()
    spawn("-c", WITH_LONG_TASK, "third", running.endpoints(), cwd=EXAMPLE)
    # The first task is older, so without renewals its lease would have ended by then, too.
    until(lambda: running.json("task", "describe", "dies")["attempt"] == 2)
    (tmp_path / "go").touch()
    for name, attempt, node in [("stays", 1, "stays"), ("dies", 2, "third")]:
        until(lambda name=name: running.json("task", "describe", name)["result"] == "done")
        task = running.json("task", "describe", name)
        assert (task["attempt"], task["node"]) == (attempt, node)
