"""The entry to a cluster: its jobs and artifacts."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .._client import artifacts
from .._common.limits import CLIENT_TIMEOUT_S
from .._generated import job_pb2
from .._generated.wire_limits import PAGE_ROWS_MAX
from . import _job_file, _submission, _transfers
from ._connection import JOBS, Connection
from ._find_cluster import find_cluster
from ._job_handle import JobHandle
from ._job_status import JobStatus, status_of

StrPath = str | os.PathLike[str]


class Client:
    """Calls the cluster that gridctl would call. It is safe to use from several threads.

    Args:
        access: path of an access file. The default is RAFTGRID_ACCESS, else the dev cluster of the
            current folder, else the file of `gridctl login`.
        endpoints: addresses of replicas, as HOST:PORT,…. The default is RAFTGRID_ENDPOINTS.
        timeout_s: how long a call is retried while no replica answers.

    Raises:
        Unavailable: no cluster is known, or no replica answered in time.
        AccessDenied: the caller may not do this.
    """

    def __init__(
        self,
        access: StrPath = "",
        *,
        endpoints: str | None = None,
        timeout_s: float = CLIENT_TIMEOUT_S,
    ) -> None:
        self.connection = Connection(find_cluster(os.fspath(access), endpoints), timeout_s)
        """For other parts of this package."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(endpoints={','.join(self.connection.access.endpoints)!r})"

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        """Closes the connections. A later call opens them again."""
        self.connection.replicas.disconnect()

    def submit(
        self,
        job: StrPath | Mapping[str, Any],
        *,
        name: str | None = None,
        settings: Mapping[str, Any] | None = None,
    ) -> JobHandle:
        """Submits a job of any type, and uploads its folder and its inputs.

        If an equal job still runs, it returns that one.

        Args:
            job: the path of a job file, or its content as a dict. The paths in a dict begin at the
                current folder. docs/reference/job-files.md has the keys.
            name: replaces the name in `job`.
            settings: replace keys of `job`, such as `{"train.rounds": 50}`.

        Raises:
            Refused: the job is invalid or has a schedule, or its name belongs to another job, or to
                one that has ended.
        """
        if isinstance(job, Mapping):
            file = _job_file.read_dict(self.connection, job, settings)
        else:
            file = _job_file.read_file(self.connection, Path(job), settings or {})
        if name is not None:
            file.spec.name = name
        return JobHandle(self.connection, _submission.submit(self.connection, file))

    def train(
        self,
        script: StrPath,
        *,
        name: str,
        shards: int,
        trainers: int,
        rounds: int,
        task: Mapping[str, Any] | None = None,
        **train: Any,
    ) -> JobHandle:
        """Like `submit`, for a training. The trainers get the folder of the script.

        Args:
            task: keys of the section [task], such as `{"gpus": 1}`.
            train: further keys of the section [train], such as `config`, `args` and `seed`.
        """
        section = dict(
            script=Path(script), shards=shards, trainers=trainers, rounds=rounds, **train
        )
        return self.submit(
            {"name": name, "type": "train", "train": section, **({"task": task} if task else {})}
        )

    def job(self, name: str) -> JobHandle:
        """Returns a job that exists. Raises NotFound."""
        self.connection.job(name)
        return JobHandle(self.connection, name)

    def jobs(self) -> list[JobStatus]:
        """Lists the jobs, oldest first. It doesn't count the elements of arrays."""
        request = job_pb2.ListJobsRequest(limit=PAGE_ROWS_MAX, with_waiting=True)
        pages = self.connection.pages(JOBS, "List", request)
        return [status_of(job) for page in pages for job in page.jobs]

    def upload(self, path: StrPath, name: str) -> str:
        """Stores a file or folder as the next version of a name. Returns `NAME@VERSION`. Raises
        Refused."""
        return f"{name}@{_transfers.upload_version(self.connection, Path(path), name)}"

    def download(self, artifact: str, path: StrPath) -> Path:
        """Replaces a file with an artifact, after it has checked the SHA-256.

        Args:
            artifact: an id, `NAME`, `NAME@7`, `JOB/model@latest` or `JOB/outputs/FILE`.

        Raises:
            NotFound: it doesn't exist.
            Refused: the file can't be written.
        """
        _transfers.download(self.connection, artifact, Path(path))
        return Path(path)

    def read(self, artifact: str) -> bytes:
        """Like `download`, but returns the bytes."""
        data = (
            artifacts.get(self.connection.replicas, artifact)
            if self.connection.has_artifact(artifact)
            else None
        )
        if data is None:
            raise _transfers.no_artifact(artifact)
        return data
