"""Writes the model of a train job to a folder, or its metrics to TensorBoard, MLflow or W&B.

    python -m raftgrid.export JOB --model DIR
    python -m raftgrid.export JOB --tensorboard DIR
    python -m raftgrid.export JOB --mlflow URI --follow
    python -m raftgrid.export JOB --wandb PROJECT

It reads the job's curves from the cluster. So it can start at any time, and a tracking server that
is slow or down never delays the training.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import re
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from ._client import model_export
from ._client.access_file import DEFAULT_ENDPOINT
from ._client.control_plane import Client
from ._common.services import Service
from ._generated import job_pb2
from .client import find_cluster
from .errors import RaftgridError

_POLL_INTERVAL_S = 1.0
_PAGE_ROUNDS = 1000
_MLFLOW_BATCH_MAX = 1000
"""Metrics that MLflow accepts in one call."""
_MLFLOW_NAME_MAX = 250
_ENDED = {
    job_pb2.JOB_COMPLETED: "FINISHED",
    job_pb2.JOB_FAILED: "FAILED",
    job_pb2.JOB_REJECTED: "FAILED",
    job_pb2.JOB_CANCELLED: "KILLED",
}
"""The phases of a job that has ended, with the status of its run in MLflow."""


class _Point(NamedTuple):
    name: str
    value: float
    time_ms: int
    step: int
    """The round, from 1, as gridctl shows it."""


@contextlib.contextmanager
def _needs(extra: str) -> Iterator[None]:
    try:
        yield
    except ImportError as error:
        raise RaftgridError(
            f"--{extra} needs another package: {error}; try: pip install 'raftgrid[{extra}]'"
        ) from None


class _TensorBoard:
    """Writes the run FOLDER/JOB. It replaces the points of an earlier export."""

    next_round = 0

    def __init__(self, folder: str, job: job_pb2.Job) -> None:
        with _needs("tensorboard"):
            from tensorboardX import SummaryWriter
        self.destination = os.path.join(folder, job.job_id)
        self._writer = SummaryWriter(self.destination, purge_step=0, flush_secs=1)

    def write(self, points: list[_Point], next_round: int) -> None:
        for point in points:
            self._writer.add_scalar(
                point.name, point.value, point.step, walltime=point.time_ms / 1000
            )

    def close(self, job: job_pb2.Job) -> None:
        self._writer.close()


class _Mlflow:
    """Writes one run for each job. It continues the run of an earlier export."""

    _NEXT_ROUND = "raftgrid.next_round"

    def __init__(self, uri: str, experiment: str, job: job_pb2.Job) -> None:
        with _needs("mlflow"):
            from mlflow import MlflowClient, entities
            from mlflow.exceptions import MlflowException
        self._entities = entities
        self._error = MlflowException
        # The name of a deleted job can be used again.
        identity = f"{job.job_id}@{job.created_at_ms}"
        with self._calls():
            client = MlflowClient(uri)
            self._client = client
            found = client.get_experiment_by_name(experiment)
            experiment_id = found.experiment_id if found else client.create_experiment(experiment)
            runs = client.search_runs(
                [experiment_id], f"tags.`raftgrid.job` = '{identity}'", max_results=1
            )
            tags = {"raftgrid.job": identity}
            run = (
                runs[0]
                if runs
                else client.create_run(experiment_id, job.created_at_ms, tags, job.job_id)
            )
            self._run_id = run.info.run_id
            params = [entities.Param(name, str(value)) for name, value in _settings(job).items()]
            client.log_batch(self._run_id, params=params)
        self.next_round = int(run.data.tags.get(self._NEXT_ROUND, 0))
        self.destination = f"MLflow run {self._run_id}"

    @contextlib.contextmanager
    def _calls(self) -> Iterator[None]:
        try:
            yield
        except self._error as error:
            raise RaftgridError(f"failed to write to MLflow: {error}") from error

    def write(self, points: list[_Point], next_round: int) -> None:
        metrics = [
            self._entities.Metric(_mlflow_name(it.name), it.value, it.time_ms, it.step)
            for it in points
        ]
        with self._calls():
            for start in range(0, len(metrics), _MLFLOW_BATCH_MAX):
                self._client.log_batch(self._run_id, metrics[start : start + _MLFLOW_BATCH_MAX])
            self._client.set_tag(self._run_id, self._NEXT_ROUND, next_round)
        self.next_round = next_round

    def close(self, job: job_pb2.Job) -> None:
        if job.phase in _ENDED and self.next_round >= job.rounds_committed:
            with self._calls():
                self._client.set_terminated(self._run_id, _ENDED[job.phase], job.finished_at_ms)


class _Wandb:
    """Writes one run for each job. Online, it continues the run of an earlier export."""

    def __init__(self, project: str, job: job_pb2.Job) -> None:
        with _needs("wandb"):
            import wandb
        config = json.loads(job.spec.task_data or "{}").get("config")
        try:
            self._run = wandb.init(
                project=project,
                name=job.job_id,
                # The name of a deleted job can be used again.
                id=f"{job.job_id.replace('/', '.')}-{job.created_at_ms}",
                resume="allow",
                config={**(config if isinstance(config, dict) else {}), **_settings(job)},
                # These would describe this process, and not the training.
                settings=wandb.Settings(
                    console="off", x_disable_stats=True, x_disable_meta=True, disable_git=True
                ),
            )
        except wandb.Error as error:
            raise RaftgridError(
                f"failed to write to W&B: {error}; try: wandb login, or WANDB_MODE=offline"
            ) from error
        # `step` is the next step of the run, and steps count rounds from 1.
        self.next_round = max(self._run.step - 1, 0)
        self.destination = f"W&B run {self._run.id}"

    def write(self, points: list[_Point], next_round: int) -> None:
        for (step, time_ms), of_round in itertools.groupby(
            points, lambda it: (it.step, it.time_ms)
        ):
            values = {"_timestamp": time_ms / 1000, **{it.name: it.value for it in of_round}}
            self._run.log(values, step=step, commit=True)

    def close(self, job: job_pb2.Job) -> None:
        self._run.finish(exit_code=int(job.phase in _ENDED and job.phase != job_pb2.JOB_COMPLETED))


def _settings(job: job_pb2.Job) -> dict[str, int]:
    return {
        name: getattr(job.spec.train, name) for name in ("shards", "trainers", "rounds", "seed")
    }


def _mlflow_name(name: str) -> str:
    """MLflow accepts few characters, and only names that are plain relative paths."""
    parts = re.sub(r"[^\w\-. /]", "_", name)[: _MLFLOW_NAME_MAX - 1].split("/")
    return "/".join(re.sub(r"^\.+|^$", "_", part) for part in parts)[:_MLFLOW_NAME_MAX]


def _get_job(client: Client, name: str) -> job_pb2.Job:
    response = client.call(
        Service(job_pb2, "JobService"), "Get", job_pb2.GetJobRequest(job_id=name)
    )
    if not response.found:
        raise RaftgridError(f"job {name} doesn't exist; try: gridctl job ls")
    if response.job.spec.type != "train":
        raise RaftgridError(
            f"job {name} has type {response.job.spec.type}; only train jobs have rounds"
        )
    return response.job


def _pages(client: Client, name: str, from_round: int) -> Iterator[Sequence[job_pb2.RoundSummary]]:
    """Yields the committed rounds from `from_round` on. No page is empty."""
    while True:
        request = job_pb2.JobCurvesRequest(job_id=name, from_round=from_round, limit=_PAGE_ROUNDS)
        page = client.call(Service(job_pb2, "JobService"), "Curves", request)
        if page.rounds:
            yield page.rounds
        if not page.next_round:
            return
        from_round = page.next_round


def _points(rounds: Sequence[job_pb2.RoundSummary]) -> list[_Point]:
    return [
        _Point(name, float(value), summary.committed_at_ms, summary.round + 1)
        for summary in rounds
        for name, value in json.loads(summary.metrics_json or "{}").items()
    ]


def _export(client: Client, job: job_pb2.Job, target: Any, follow: bool) -> int:
    """Returns the number of rounds that it wrote, and closes `target`."""
    next_round = target.next_round
    count = 0
    try:
        while True:
            # The job is read before its curves, so the curves of an ended job are complete.
            for rounds in _pages(client, job.job_id, next_round):
                next_round = rounds[-1].round + 1
                count = count + len(rounds)
                target.write(_points(rounds), next_round)
            if not follow or job.phase in _ENDED:
                return count
            time.sleep(_POLL_INTERVAL_S)
            current = _get_job(client, job.job_id)
            if current.created_at_ms != job.created_at_ms:
                raise RaftgridError(
                    f"job {job.job_id} was replaced by a new job with this name; export it again"
                )
            job = current
    finally:
        target.close(job)


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the command. Returns 0, or 1 if it has failed, or 130 after Ctrl-C. Raises SystemExit if
    an argument is invalid."""
    parser = argparse.ArgumentParser(
        prog="python -m raftgrid.export", description=__doc__.splitlines()[0]
    )
    parser.add_argument("job", metavar="JOB", help="name of a train job")
    targets = parser.add_mutually_exclusive_group(required=True)
    targets.add_argument(
        "--model", metavar="DIR", help="write the newest model, or its adapter, into DIR"
    )
    targets.add_argument("--tensorboard", metavar="DIR", help="write the run DIR/JOB")
    targets.add_argument(
        "--mlflow", metavar="URI", help="tracking URI, for example http://localhost:5000"
    )
    targets.add_argument(
        "--wandb", metavar="PROJECT", help="write a run into this project of Weights & Biases"
    )
    parser.add_argument(
        "--experiment",
        metavar="NAME",
        default=os.environ.get("MLFLOW_EXPERIMENT_NAME") or "raftgrid",
        help="experiment in MLflow (default: MLFLOW_EXPERIMENT_NAME, else raftgrid)",
    )
    parser.add_argument("--follow", action="store_true", help="continue until the job has ended")
    parser.add_argument(
        "--endpoints",
        metavar="LIST",
        help=(
            "client addresses of the replicas "
            f"(default: those that gridctl uses, else {DEFAULT_ENDPOINT})"
        ),
    )
    parser.add_argument(
        "--access",
        metavar="FILE",
        default="",
        help="access file (default: RAFTGRID_ACCESS, that of gridctl login)",
    )
    options = parser.parse_args(argv)
    if options.model is not None and options.follow:
        parser.error(
            "--follow is only for metrics; to wait for the final model, run gridctl job wait first"
        )
    try:
        access = find_cluster(options.access, options.endpoints, DEFAULT_ENDPOINT)
    except (ValueError, RaftgridError) as error:
        parser.error(str(error))
    try:
        # Wrong endpoints fail here. Later, --follow waits for a cluster that is down.
        job = _get_job(Client(access), options.job)
        if options.model is not None:
            names = model_export.write(Client(access), job.job_id, Path(options.model))
            print(f"wrote {', '.join(names)} of job {job.job_id} to {options.model}")
            return 0
        if options.tensorboard is not None:
            target: Any = _TensorBoard(options.tensorboard, job)
        elif options.wandb is not None:
            target = _Wandb(options.wandb, job)
        else:
            target = _Mlflow(options.mlflow, options.experiment, job)
        count = _export(Client(access, waits=options.follow), job, target, options.follow)
    except (RaftgridError, OSError, grpc.RpcError) as error:
        cause = error.details() if isinstance(error, grpc.RpcError) else error
        print(f"raftgrid.export: {cause}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    print(
        f"wrote {count} round{'' if count == 1 else 's'} of job {job.job_id} to "
        f"{target.destination}"
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
