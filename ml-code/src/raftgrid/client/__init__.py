"""Submits jobs to a cluster, follows them, and moves artifacts.

    with raftgrid.local_cluster() as client:        # or: client = raftgrid.Client()
        job = client.train("train.py", name="digits", shards=6, trainers=3, rounds=60)
        print(job.wait().metrics)
        client.download("digits/model@latest", "model.safetensors")

It is pure Python. A replica reads the job files, with the same code as `gridctl`. Only
`local_cluster` needs the programs.
"""

from ._client import Client
from ._find_cluster import find_cluster
from ._job_handle import JobHandle
from ._job_status import JobStatus, LogLine, Round
from ._local_cluster import LocalCluster, local_cluster

__all__ = [
    "Client",
    "JobHandle",
    "JobStatus",
    "LocalCluster",
    "LogLine",
    "Round",
    "find_cluster",
    "local_cluster",
]
