"""The parts of a report. Each has its own cluster, so a failure doesn't reach the next one."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable, Sequence
from functools import partial

from ..errors import RaftgridError
from . import _cluster, _verdict
from ._cluster import Cluster
from ._machine import Machine
from ._training import Training
from ._verdict import Kill, Result

Part = Callable[[Cluster], Result]
_TORCHRUN = "torchrun --detach --nnodes 2 --checkpoints out --resume-args {checkpoint}".split()


def run(part: Part, machine: Machine) -> Result:
    try:
        with _cluster.started(machine) as cluster:
            return part(cluster)
    except Exception as error:
        return Result("", f"{type(error).__name__}: {error}")


def _with_kills(
    script: str,
    command: Sequence[str],
    cluster: Cluster,
    kill: Callable[[Training], Kill] = Training.kill,
) -> Result:
    calm = Training(cluster, "calm", script)
    calm.submit(*command)
    expected = calm.finish()
    killed = Training(cluster, "killed", script, holds=True)
    killed.submit(*command)
    facts = kill(killed)
    return _verdict.of_kill(expected, killed.finish(), facts)


def _hang(training: Training) -> Kill:
    facts, hang = training.hang()
    if f"on node {_cluster.WORKERS[0]} is behind" not in hang["summary"]:
        raise RaftgridError(f"the hang doesn't name its rank: {hang['summary']}\n{hang['stacks']}")
    return facts


def _one_shard(cluster: Cluster) -> Result:
    ported = Training(cluster, "ported", "loop.py")
    ported.submit("train")
    found = ported.finish().final["sha256"]
    plain = Training(cluster, "plain", "loop.py")
    gpu = "".join(cluster.machine.gpus[:1])
    # A worker sets the second variable for its trainers. It can change the kernels of cuBLAS.
    variables = [f"CUDA_VISIBLE_DEVICES={gpu}", "CUBLAS_WORKSPACE_CONFIG=:4096:8"]
    cluster.run("env", *variables, sys.executable, plain.script, plain.folder, "plain")
    return _verdict.of_bits(plain.final()["sha256"], found)


def _sync(cluster: Cluster) -> Result:
    training = Training(cluster, "sync", "sync.py")
    training.submit("train", "--shards", 2, "--verify", 0)
    final = training.finish().final
    times = (f"{name} {statistics.median(each):.3f} s" for name, each in final["seconds"].items())
    size = f"{cluster.machine.millions} million float32 parameters, 2 shards"
    return Result(f"{size}; medians: {', '.join(times)}")


PARTS: dict[str, Part] = {
    "torchrun with DDP": partial(_with_kills, "ddp.py", _TORCHRUN),
    "a killed rank": partial(_with_kills, "ddp.py", _TORCHRUN, kill=Training.kill_rank),
    "a hung rank": partial(_with_kills, "ddp.py", _TORCHRUN, kill=_hang),
    "raftgrid.Run": partial(_with_kills, "loop.py", "train --shards 2".split()),
    "job.rounds()": partial(_with_kills, "rounds.py", "train --shards 2 --rounds 24".split()),
    "one shard, and no raftgrid": _one_shard,
    "a sync": _sync,
}
