"""The worker's launcher gives the ranks of a node what torchrun gives them."""

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from dev_cluster import wait_until

pytest.importorskip("torch")
pytestmark = pytest.mark.processes

PYTHON_FILES = Path(__file__).parents[3] / "crates/worker/worker/python"
RANK = """
import json, os, pathlib, signal, sys, time

own = pathlib.Path(os.environ["LOCAL_RANK"])

def note_signal(number, _):
    own.with_suffix(".signal").write_text(signal.Signals(number).name)
    sys.exit()

for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT:
    signal.signal(number, note_signal)
has_session = os.getsid(0) == os.getpid()
own.write_text(json.dumps([dict(os.environ), sys.orig_argv[1:], has_session]))
own.rename(own.with_suffix(".json"))
while len(list(pathlib.Path().glob("*.json"))) < 2:
    time.sleep(0.01)
if own.name == "1":
    exec(sys.argv[1])
if sys.argv[1] != "pass":
    time.sleep(600)
"""
DIFFERENT = {"TORCHELASTIC_USE_AGENT_STORE", "TORCHELASTIC_ERROR_FILE"}


def launch(launcher, folder, port, code, number):
    """Returns what the two ranks of one node have seen, and how their launcher has ended."""
    folder.mkdir()
    (folder / "rank.py").write_text(RANK)
    if launcher == "torchrun":
        words = ["-m", "torch.distributed.run", "--nnodes=1", "--nproc-per-node=2", "--node-rank=0"]
        words += ["--master-addr=127.0.0.1", f"--master-port={port}"]
    else:
        words = ["-IS", PYTHON_FILES / "launcher.py", "1", "0", "2", "127.0.0.1", str(port)]
    command = [sys.executable, *words, "rank.py", code, "${local_rank}"]
    variables = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8"}
    with subprocess.Popen(command, cwd=folder, env=variables, stderr=subprocess.PIPE) as process:
        if number:
            wait_until(lambda: len(list(folder.glob("*.json"))) == 2)
            process.send_signal(number)
        errors = process.communicate()[1].decode()
    ranks = [json.loads(it.read_text()) for it in sorted(folder.glob("*.json"))]
    for variables, *_ in ranks:
        variables.update({name: name in variables for name in DIFFERENT})
    lines = errors.partition("Root Cause")[2].splitlines()
    cause = [it.split(" (pid")[0] for it in lines if it.split()[:1] in (["rank"], ["exitcode"])]
    signals = {it.stem: it.read_text() for it in folder.glob("*.signal")}
    return ranks, signals, cause, process.returncode


@pytest.mark.parametrize(
    "code, number",
    [
        ("pass", None),
        ("sys.exit(65)", None),
        ("os.kill(os.getpid(), signal.SIGKILL)", None),
        ("None", signal.SIGTERM),
        pytest.param("None", signal.SIGINT, marks=pytest.mark.campaign),
        pytest.param("None", signal.SIGHUP, marks=pytest.mark.campaign),
        pytest.param("None", signal.SIGQUIT, marks=pytest.mark.campaign),
    ],
)
def test_variables_signals_and_exit_statuses_are_those_of_torchrun(tmp_path, code, number):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    ours, theirs = (launch(it, tmp_path / it, port, code, number) for it in ("ours", "torchrun"))
    assert len(ours[0]) == 2 and ours == theirs


def test_the_hook_counts_steps_and_leaves_the_path_and_another_sitecustomize(tmp_path):
    hook = tmp_path / "hook"
    other = tmp_path / "other"
    hook.mkdir()
    other.mkdir()
    (hook / "sitecustomize.py").write_text((PYTHON_FILES / "sitecustomize.py").read_text())
    (hook / "rank-0").write_bytes(bytes(32))
    (other / "sitecustomize.py").write_text("NAME = 'other'")
    script = f"""
import os, signal, sitecustomize, sys
assert sitecustomize.NAME == "other" and "torch" not in sys.modules
assert os.environ["PYTHONPATH"] == {str(other)!r} and {str(hook)!r} not in sys.path
import torch
optimizer = torch.optim.SGD([torch.zeros(1, requires_grad=True)], lr=1)
for _ in range(3):
    optimizer.step()
signal.raise_signal(signal.SIGURG)
"""
    variables = {"PYTHONPATH": f"{hook}:{other}", "LOCAL_RANK": "0", "RANK": "5"}
    subprocess.run([sys.executable, "-c", script], env=variables, check=True)
    written = (hook / "rank-0").read_bytes()
    assert (written[8], written[16]) == (5, 3) and b"line 9 in <module>" in written[32:]
