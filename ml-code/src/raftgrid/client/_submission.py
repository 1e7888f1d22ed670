"""Submits a job: uploads its files, sends its spec, and explains a name that is taken."""

from __future__ import annotations

import hashlib
import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path

import grpc

from .._client import artifacts
from .._client.control_plane import request_id
from .._generated import job_pb2
from ..errors import Refused
from ._connection import JOBS, Connection, status_code
from ._job_file import JobFile, from_wire
from ._job_status import status_of
from ._packing import bundle_content, to_tar
from ._transfers import upload_by_content

_CREDENTIAL_WORDS = ("_TOKEN", "_SECRET", "PASSWORD", "API_KEY", "ACCESS_KEY")
"""Endings of the names of variables that usually hold a credential."""
_CREDENTIAL = re.compile(r"[^\s<\[/$]\S{7,}")
"""Unlike `<|endoftext|>` in EOS_TOKEN, a path or a switch."""
_LEFT_OUT_NAMED = 4


def submit(connection: Connection, job: JobFile) -> str:
    """Returns the job's name. It prints notes for the user to standard error. Raises Refused."""
    spec = job.spec
    if not spec.name:
        raise Refused('the job has no name; try: name = "NAME"')
    _refuse_credentials(spec)
    if job.folder is not None:
        upload_folder(connection, spec, job.folder, job.needed, job.inputs)
    _upload_inputs(connection, job)
    try:
        response = _send_or_warn(connection, spec)
    except Refused as refusal:
        if status_code(refusal) != grpc.StatusCode.ALREADY_EXISTS:
            raise
        raise Refused(f"{refusal}; try: another name, or delete the old job") from None
    if response.existing:
        _check_that_it_runs(connection, response.job_id)
    return response.job_id


def send(
    connection: Connection, spec: job_pb2.JobSpec, fail_fast: bool = False
) -> job_pb2.SubmitJobResponse:
    """With `fail_fast`, the cluster refuses a job that none of its nodes could ever run."""
    request = job_pb2.SubmitJobRequest(spec=spec, request_id=request_id(), fail_fast=fail_fast)
    return connection.call(JOBS, "Submit", request)


def upload_folder(
    connection: Connection,
    spec: job_pb2.JobSpec,
    folder: Path,
    needed: Sequence[Path],
    inputs: Sequence[Path] = (),
) -> None:
    """Uploads the folder that the tasks get, and names it in the spec."""
    content = bundle_content(folder, needed, inputs)
    upload_bundle(connection, spec, to_tar(content.entries))
    count = sum(path.is_file() for path in content.entries.values())
    left_out = sorted({Path(name).name for name in content.left_out})
    if len(left_out) > _LEFT_OUT_NAMED:
        left_out[_LEFT_OUT_NAMED:] = [f"{len(left_out) - _LEFT_OUT_NAMED} more"]
    without = f", without {', '.join(left_out)}" if left_out else ""
    _note(f"the tasks get the folder {folder} ({count} files){without}")
    task = spec.task
    names_packages = task.requirements or task.requirements_file or task.image
    if task.requirements_file:
        _note(f"they get the packages of its {task.requirements_file}")
    elif not names_packages and (folder / "requirements.txt").is_file():
        _note('they use the packages of the worker; try: task.requirements = "requirements.txt"')


def upload_bundle(connection: Connection, spec: job_pb2.JobSpec, tar: bytes) -> None:
    """Like `upload_folder`, for a folder that is packed already."""
    spec.task.bundle_artifact = artifacts.put(connection.replicas, "", tar, "bundle")
    spec.bundle_digest = hashlib.sha256(tar).digest()


def _upload_inputs(connection: Connection, job: JobFile) -> None:
    """Replaces the inputs that are paths with artifacts."""
    ids = {path: upload_by_content(connection, path) for path in set(job.inputs)}
    if not ids:
        return
    for step in job.spec.dag:
        step.task_data = _with_artifacts(step.task_data, ids)
    if job.spec.task_data:
        job.spec.task_data = _with_artifacts(job.spec.task_data, ids)


def _with_artifacts(task_data: bytes, ids: dict[Path, str]) -> bytes:
    work = json.loads(task_data)
    inputs = work.get("inputs", {})
    for name, source in inputs.items():
        inputs[name] = ids.get(from_wire(source), source)
    return json.dumps(work, separators=(",", ":"), ensure_ascii=False).encode()


def _send_or_warn(connection: Connection, spec: job_pb2.JobSpec) -> job_pb2.SubmitJobResponse:
    try:
        return send(connection, spec, fail_fast=True)
    except Refused as refusal:
        if status_code(refusal) != grpc.StatusCode.FAILED_PRECONDITION:
            raise
        why = str(refusal)
    response = send(connection, spec)
    if not response.existing:
        _note(f"warning: it waits for another node: {why}")
    return response


def _check_that_it_runs(connection: Connection, name: str) -> None:
    status = status_of(connection.job(name).job)
    if status.phase == "paused":
        cause = f"job {name} exists already and is paused: {status.reason}"
        raise Refused(f"{cause}; try: client.job({name!r}).resume()")
    if status.has_ended:
        cause = f"job {name} has ended already, with the phase {status.phase}"
        raise Refused(f"{cause}; try: another name, or client.job({name!r}).delete()")


def _refuse_credentials(spec: job_pb2.JobSpec) -> None:
    tasks = [spec.task, *(step.spec for step in spec.dag)]
    for name, value in ((it.key, it.value) for task in tasks for it in task.env):
        if name.endswith(_CREDENTIAL_WORDS) and _CREDENTIAL.fullmatch(value):
            raise Refused(
                f"all who may read the job would see {name}; "
                f'try: gridctl secret put {name}, and secrets = ["{name}"] in [task]'
            )


def _note(text: str) -> None:
    print(text, file=sys.stderr)
