"""Reads from the cluster what a replay needs. It writes nothing there."""

from __future__ import annotations

import json
import shutil
import struct
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from .._client import artifacts
from .._client.control_plane import Client
from .._common.digests import UNKNOWN, Digests
from .._common.services import Service
from .._generated import artifact_pb2, job_pb2
from .._trainer.backend import JobInfo, StepInfo, with_closing_messages
from .._trainer.data_rows import RowSpan
from .._trainer.replay_backend import STATE_FILE, model_file
from ..errors import NotFound, Refused
from ..seeds import shard_seed

_JOBS = Service(job_pb2, "JobService")
_ARTIFACTS = Service(artifact_pb2, "ArtifactService")


class History:
    """The way from a stored state to one step. Raises RaftgridError if the job doesn't keep it."""

    def __init__(self, client: Client, name: str, round: int, shard: int) -> None:
        self._client = client
        self.round = round
        self.shard = shard
        found = client.call(_JOBS, "Get", job_pb2.GetJobRequest(job_id=name))
        if not found.found:
            raise NotFound(f"job {name} does not exist; try: gridctl job ls")
        self.job: job_pb2.Job = found.job
        self._pinned = {it.key: it.value for task in found.tasks for it in task.pinned_inputs}
        self._check_job()
        self.program: dict[str, Any] = json.loads(self.job.spec.task_data)
        """The script, with its arguments, config and inputs."""
        self.ledger: dict[int, job_pb2.LedgerRound] = {}
        self._read_ledger(round)
        request = job_pb2.JobReplayRequest(job_id=name, round=round, shard=shard)
        self.kept: job_pb2.JobReplayResponse = client.call(_JOBS, "Replay", request)
        self._check_step()
        for step in self.kept.steps:
            self._read_ledger(step.round)

    def _check_job(self) -> None:
        name = self.job.job_id
        train = self.job.spec.train
        if self.job.spec.type != "train":
            raise Refused(f"job {name} is no training, so it has no steps; try: gridctl job ls")
        if train.private:
            raise Refused(f"job {name} is private, so the random numbers of its steps are secret")
        if self.shard >= train.shards:
            raise Refused(f"job {name} has {train.shards} shards; try: --shard, counted from 0")
        if self.round >= self.job.rounds_committed:
            raise Refused(
                f"job {name} has committed only {self.job.rounds_committed} rounds; "
                "try: a lower --round; rounds count from 0"
            )

    def _check_step(self) -> None:
        name = self.job.job_id
        committed = self.ledger[self.round]
        if all(entry.shard != self.shard for entry in committed.entries):
            raise Refused(
                f"round {self.round} has no gradient of shard {self.shard}; "
                f"try: gridctl job audit {name} --round {self.round}"
            )
        if self.kept.steps:
            return
        if committed.job_id != name:
            raise Refused(
                f"job {name} has round {self.round} from its origin; "
                f"try: gridctl job replay {committed.job_id} --round {self.round} "
                f"--shard {self.shard}"
            )
        nearest = " or ".join(f"--round {round}" for round in self.kept.nearest_rounds)
        raise Refused(
            f"job {name} doesn't keep the model or the state of round {self.round}; "
            + (f"try: the nearest that it keeps, {nearest}" if nearest else "it keeps no other")
        )

    def _read_ledger(self, round: int) -> None:
        if round in self.ledger:
            return
        request = job_pb2.JobLedgerRequest(job_id=self.job.job_id, from_round=round)
        page = self._client.call(_JOBS, "Ledger", request)
        rounds = page.rounds
        if page.artifact:
            segment = artifacts.get(self._client, page.artifact) or b""
            rounds = job_pb2.LedgerRounds.FromString(segment).rounds
        end = min(page.end_round, self.round + 1)
        self.ledger.update({it.round: it for it in rounds if round <= it.round < end})
        if round not in self.ledger:
            raise NotFound(f"the ledger has moved round {round}; try: the same command again")

    def entry(self, round: int) -> job_pb2.LedgerEntry:
        return next(it for it in self.ledger[round].entries if it.shard == self.shard)

    def has_other_code(self) -> bool:
        """Returns whether the job has got other code since one of the steps."""
        digests = {self.ledger[step.round].bundle_digest for step in self.kept.steps}
        return digests != {self.job.spec.bundle_digest}

    def info(self) -> JobInfo:
        spec = self.job.spec
        return JobInfo(
            job_id=self.job.job_id,
            task_id=f"{self.job.job_id}/trainer-{self.shard}",
            attempt=1,
            num_shards=spec.train.shards,
            rounds=spec.train.rounds,
            seed=spec.train.seed,
            node_id="replay",
            config={**(self.program.get("config") or {}), **self.program.get("parameters", {})},
            outputs=(*spec.task.outputs, *spec.task.optional_outputs),
        )

    def steps(self) -> list[StepInfo]:
        train = self.job.spec.train
        first, *others = (
            StepInfo(
                step.round,
                self.shard,
                train.shards,
                shard_seed(train.seed, step.round, self.shard),
                model_version=step.round,
                rows=RowSpan(step.rows.total, step.rows.first),
                sync_messages=tuple(step.sync_messages),
                is_elastic=train.elastic,
                early_updates=self._early_updates(step.round),
            )
            for step in self.kept.steps
        )
        first = first._replace(shard_state_artifact=self.kept.shard_state_artifact)
        return with_closing_messages([first, *others])

    def _early_updates(self, round: int) -> int:
        entry = self.entry(round)
        (weight,) = struct.unpack("<d", entry.weight_bits.to_bytes(8, "little"))
        return int(weight) if entry.batches.skipped else 0

    def download_steps(self, folder: Path) -> None:
        """Gets all models now, because a running job deletes them while its user debugs."""
        if self.kept.shard_state_artifact:
            self._download(self.kept.shard_state_artifact, folder / STATE_FILE)
        for step in self.kept.steps:
            model = f"{self.job.job_id}/model@{step.round}"
            expected = Digests(blake3=self.ledger[step.round].model_blake3)
            self._download(model, model_file(folder, step.round), expected)

    def download_code(self, folder: Path) -> None:
        spec = self.job.spec
        folder.mkdir()
        if spec.task.bundle_artifact:
            self._unpack(spec.task.bundle_artifact, folder, spec.bundle_digest)

    def download_inputs(self, folder: Path, code: Path) -> None:
        """Gets the versions that the trainers got, in the form that a worker gives them."""
        task = self.job.spec.task
        outputs = [Path(each) for each in (*task.outputs, *task.optional_outputs)]
        for name, reference in self.program.get("inputs", {}).items():
            path = Path(name)
            if path.is_absolute() or ".." in path.parts or not path.name:
                raise Refused(f"the job's input {name!r} has no valid path")
            _make_way(folder, path)
            self._download_input(self._pinned.get(reference, reference), folder / path)
            if not any(each.is_relative_to(path) for each in outputs):
                _make_way(code, path)
                (code / path).symlink_to(folder / path)

    def _download_input(self, artifact: str, target: Path) -> None:
        request = artifact_pb2.StatArtifactRequest(artifact=artifact)
        info = self._client.call(_ARTIFACTS, "Stat", request).artifact
        if info.kind == "snapshot":
            raise Refused(f"the input {target.name} has checkpoints, which a replay can't get")
        is_tar = info.kind == "folder" or (info.kind == "output" and info.name.endswith(".tar"))
        if not is_tar or target.name.endswith(".tar"):
            self._download(artifact, target)
            return
        with tempfile.TemporaryDirectory(dir=target.parent) as temporary:
            unpacked = Path(temporary, "unpacked")
            unpacked.mkdir()
            self._unpack(artifact, unpacked)
            entries = list(unpacked.iterdir())
            has_root = len(entries) == 1 and entries[0].is_dir()
            (entries[0] if has_root else unpacked).rename(target)

    def _unpack(self, artifact: str, folder: Path, sha256: bytes = b"") -> None:
        if not hasattr(tarfile, "data_filter"):
            raise Refused("this Python can't unpack files safely; try: its newest patch release")
        with tempfile.NamedTemporaryFile(dir=folder.parent) as file:
            self._download(artifact, Path(file.name), Digests(sha256))
            with tarfile.open(file.name) as archive:
                archive.extractall(folder, filter="data")

    def _download(self, artifact: str, path: Path, expected: Digests = UNKNOWN) -> None:
        with path.open("wb") as file:
            if not artifacts.get_into(self._client, artifact, file, expected):
                raise NotFound(f"the step needs artifact {artifact}, which no longer exists")


def _make_way(folder: Path, path: Path) -> None:
    """Makes the folders above `path`, and deletes what is at it. It follows no link."""
    for above in (folder / each for each in reversed(path.parents)):
        if above.is_symlink() or above.is_file():
            above.unlink()
        above.mkdir(exist_ok=True)
    target = folder / path
    if target.is_dir() and not target.is_symlink():
        shutil.rmtree(target)
    target.unlink(missing_ok=True)
