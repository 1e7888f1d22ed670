"""Starts a job's script as its worker did (crates/worker/worker/src/process/stage.rs).

The settings for equal bits come from the fingerprint of the step, because some of them depend on
the worker.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .._trainer.fingerprint import SWITCHES, THREAD_VARIABLES, usable_cores
from ._history import History

Variables = dict[str, str]


def parse_fingerprint(text: bytes) -> dict[str, Any]:
    """A trainer of another kind may have sent any bytes."""
    try:
        found = json.loads(text)
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}


def command(history: History, script: Path, arguments: Sequence[str]) -> list[str]:
    processes = history.job.spec.train.processes
    torchrun = [
        *("-m", "torch.distributed.run", "--nnodes=1", f"--nproc-per-node={processes}"),
        *("--local-addr=127.0.0.1", "--rdzv-backend=c10d", "--rdzv-endpoint=127.0.0.1:0"),
    ]
    return [sys.executable, *(torchrun if processes > 1 else ()), str(script), *arguments]


def environment(history: History, code: Path) -> Variables:
    """code: the script's folder. The inputs are beside it."""
    spec = history.job.spec
    chosen = {**os.environ, **{label.key: label.value for label in spec.task.env}}
    variables = {
        name: value
        for name, value in chosen.items()
        if not name.startswith("RAFTGRID_") or name == "RAFTGRID_KEY_PREFIX"
    }
    paths = [os.path.abspath(path) for path in os.environ.get("PYTHONPATH", "").split(":") if path]
    of_job = [label.value for label in spec.task.env if label.key == "PYTHONPATH"]
    variables["PYTHONPATH"] = ":".join([str(code), *of_job, *paths])
    variables["PYTHONUNBUFFERED"] = "1"
    variables["WANDB_MODE"] = "disabled"
    for name in ("GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME"):
        variables.setdefault(name, "lo")
    _copy_settings(variables, parse_fingerprint(history.kept.platform_fingerprint))
    return variables | _own_variables(history, code.parent)


def _copy_settings(variables: Variables, fingerprint: Mapping[str, Any]) -> None:
    variables["PYTHONHASHSEED"] = "0"
    for key, names in (("switches", SWITCHES), ("threads", THREAD_VARIABLES)):
        recorded = fingerprint.get(key)
        if not isinstance(recorded, dict):
            continue
        if recorded.get("cores", usable_cores()) != usable_cores():
            recorded = dict.fromkeys(names, recorded["cores"])
        for name in names:
            variables.pop(name, None)
        variables.update({name: str(recorded[name]) for name in names if name in recorded})


def _own_variables(history: History, folder: Path) -> Variables:
    job = history.job
    train = job.spec.train
    info = history.info()
    variables = {
        "JOB": info.job_id,
        "TASK": info.task_id,
        "ATTEMPT": info.attempt,
        "NODE": info.node_id,
        "NUM_SHARDS": info.num_shards,
        "CONFIG": json.dumps(info.config),
        "BUNDLE": job.spec.bundle_digest.hex(),
        "DIR": folder,
        "CACHE": folder / "cache",
        "INPUTS": history.program.get("inputs") and folder / "inputs",
        "PLATFORM": train.platform,
        "SITES": ",".join(train.sites),
        "TOLERANCE": train.tolerance,
        "STRICT_KERNELS": job.nondeterministic_operation and "0",
        "SECRETS": ",".join(job.spec.task.secrets),
    }
    return {f"RAFTGRID_{name}": str(value) for name, value in variables.items() if value}


def run(words: Sequence[str], variables: Variables, folder: Path, keeps_stdout: bool) -> int:
    """Returns the exit status. keeps_stdout: the script prints on standard error instead."""
    # Ctrl-C reaches the script too, and its debugger handles it.
    signal.signal(signal.SIGINT, lambda *_: None)
    stdout = sys.stderr if keeps_stdout else None
    with subprocess.Popen(words, env=variables, cwd=folder, stdout=stdout) as process:
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        return process.wait()
