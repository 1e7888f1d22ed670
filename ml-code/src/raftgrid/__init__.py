"""Trains models on machines that fail.

Your script is a plain loop::

    import raftgrid

    job = raftgrid.init()                     # without a cluster, the job runs in this process
    params = make_params(job.seed)            # dict[str, ndarray] of float32 or float64
    job.init_model(params, optimizer=raftgrid.SGD(lr=0.1, momentum=0.9))
    for step in job.rounds():                 # after a crash, continues at the current round
        step.load(params)
        grads, rows, loss = compute(params, step.shard, step.num_shards, seed=step.seed)
        step.push(grads, weight=rows, metrics={"loss": loss})

The final model depends only on the script, the job's seed and the number of shards. Crashes, the
number of workers and the order of gradients don't change a bit of it. For that, `compute` must
return the same bytes for the same arguments. Each step seeds the global generators of `random`,
NumPy and PyTorch. Seed your own from `step.seed`.

`Run` keeps a PyTorch loop as it is. `Client` submits jobs, and `Executor` runs calls of functions
on a cluster.
"""

from typing import TYPE_CHECKING, Any

from .errors import (
    AccessDenied,
    CallStopped,
    CallTimedOut,
    JobFailed,
    LeaseLost,
    NotFound,
    NotPicklable,
    RaftgridError,
    Refused,
    RemoteError,
    ScriptRefused,
    TensorFileError,
    TransferError,
    Unavailable,
    WorkerFailed,
)

if TYPE_CHECKING:
    from . import schedule
    from .checkpoint import saving
    from .client import Client, JobHandle, local_cluster
    from .combine import Clipped, Mean, Median, TrimmedMean
    from .executor._executor import Executor
    from .job import Job, Outcome, PushResult, Step, init
    from .optimizer import SGD, Adam, AdamW, DiLoCo, FedAdam, FedAvg, FedAvgM
    from .pytorch import Run as Run
    from .seeds import shard_seed

__version__ = "0.1.0"

# Names are imported on first use, because `raftgrid.torchrun` and the processes of an `Executor`
# start without NumPy.
_MODULES = {
    "Adam": "optimizer",
    "AdamW": "optimizer",
    "Client": "client",
    "Clipped": "combine",
    "DiLoCo": "optimizer",
    "Executor": "executor._executor",
    "FedAdam": "optimizer",
    "FedAvg": "optimizer",
    "FedAvgM": "optimizer",
    "Job": "job",
    "JobHandle": "client",
    "Mean": "combine",
    "Median": "combine",
    "Outcome": "job",
    "PushResult": "job",
    "Run": "pytorch",
    "SGD": "optimizer",
    "Step": "job",
    "TrimmedMean": "combine",
    "init": "job",
    "local_cluster": "client",
    "saving": "checkpoint",
    "schedule": "schedule",
    "shard_seed": "seeds",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    from ._common.job_packages import check_protobuf

    check_protobuf()
    module = import_module(f".{_MODULES[name]}", __name__)
    value = module if _MODULES[name] == name == "schedule" else getattr(module, name)
    globals()[name] = value
    return value


# Without Run, so that `import *` doesn't need PyTorch.
__all__ = [
    "SGD",
    "AccessDenied",
    "Adam",
    "AdamW",
    "CallStopped",
    "CallTimedOut",
    "Client",
    "Clipped",
    "DiLoCo",
    "Executor",
    "FedAdam",
    "FedAvg",
    "FedAvgM",
    "Job",
    "JobFailed",
    "JobHandle",
    "LeaseLost",
    "Mean",
    "Median",
    "NotFound",
    "NotPicklable",
    "Outcome",
    "PushResult",
    "RaftgridError",
    "Refused",
    "RemoteError",
    "ScriptRefused",
    "Step",
    "TensorFileError",
    "TransferError",
    "TrimmedMean",
    "Unavailable",
    "WorkerFailed",
    "__version__",
    "init",
    "local_cluster",
    "saving",
    "schedule",
    "shard_seed",
]
