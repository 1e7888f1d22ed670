"""What a job waits for, the results of its elements, and its audit."""

from __future__ import annotations

import contextlib
import json
from typing import Any

from .._generated import job_pb2, task_pb2, types_pb2
from ..errors import NotFound, Refused
from ._connection import JOBS, TASKS, Connection

_PLACED = (types_pb2.ASSIGNED, types_pb2.RUNNING)
_EXIT_FIELDS = ("exit_code", "stdout_tail")
"""The worker reports these for a program that has set no result."""
_AUDIT_FIELDS = """
    expected accepted lost duplicated refused_duplicates stale rejected skipped mismatches compared
    within_tolerance reproducible reproducible_reason model_version verified_from_round
""".split()


def waiting_reason(connection: Connection, name: str) -> str:
    """Returns "" if the job's tasks run and it doesn't train."""
    response = connection.job(name)
    job = response.job
    if job.phase == job_pb2.JOB_PAUSED:
        return f"paused ({job.reason}); try: job.resume()"
    if job.waiting_task:
        return task_reason(connection, job.waiting_task)
    for task in response.tasks:
        if task.status in _PLACED and task.pending_reason:
            return task_reason(connection, task.task_id)
    return _round_reason(response.round) if response.HasField("round") else ""


def task_reason(connection: Connection, task: str) -> str:
    why = connection.call(TASKS, "ExplainTask", task_pb2.ExplainTaskRequest(task_id=task))
    return f"task {task}: " + "; ".join(filter(None, [why.summary, *why.reasons]))


def _round_reason(open_round: job_pb2.OpenRound) -> str:
    if open_round.first_model:
        return "it waits for the first model"
    missing = [
        f"shard {it.shard} from " + (f"node {it.node_id}" if it.task_id else "a free trainer")
        for it in open_round.missing
    ]
    gradients = f"{open_round.accepted} of {open_round.quorum} gradients"
    awaited = ", ".join(missing) or "its commit"
    return f"round {open_round.round + 1} has {gradients}; it waits for {awaited}"


def element_results(connection: Connection, name: str) -> list[dict[str, Any]]:
    if not connection.job(name).job.HasField("elements"):
        raise Refused(f"job {name} is no sweep or array; try: job.status().result")
    # A retried element has several tasks. The newest one counts.
    tasks = {task.array_index: task for task in connection.tasks(name)}
    return [_element(connection, tasks[index]) for index in sorted(tasks)]


def _element(connection: Connection, task: types_pb2.Task) -> dict[str, Any]:
    status = types_pb2.TaskStatus.Name(task.status).lower()
    results = _fields(task.result_data)
    if task.train:
        # Its job counts, because that may have been resumed.
        with contextlib.suppress(NotFound):
            job = connection.job(task.task_id).job
            status = job.status
            results = {**_fields(job.metrics_json), **_fields(job.result_json)}
    parameters = {it.key: _json_or_text(it.value) for it in task.parameters}
    return dict(element=task.task_id, status=status, parameters=parameters, results=results)


def _fields(text: str) -> dict[str, Any]:
    value = _json_or_text(text or "{}")
    if not isinstance(value, dict):
        return {"result": value}
    return {name: it for name, it in value.items() if name not in _EXIT_FIELDS}


def _json_or_text(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text


def audit(connection: Connection, name: str) -> dict[str, Any]:
    response = connection.call(JOBS, "Audit", job_pb2.AuditJobRequest(job_id=name))
    if not response.is_train_job:
        raise Refused(f"job {name} is no training; try: gridctl job audit {name}")
    if fault := _fault(response):
        raise Refused(f"job {name}: {fault}; try: gridctl job audit {name}")
    return dict(
        job=name,
        rounds=response.rounds_committed,
        model_sha256=response.model_digest.hex(),
        ledger_sha256=response.ledger_hash.hex(),
        **{field: getattr(response, field) for field in _AUDIT_FIELDS},
    )


def _fault(response: job_pb2.AuditJobResponse) -> str:
    if response.lost:
        return f"{response.lost} gradients are lost"
    if response.duplicated:
        return f"{response.duplicated} gradients were counted twice"
    if response.rows.fault:
        return f"its rows were not each used once: {response.rows.fault}"
    if response.rounds_committed and not response.ledger_hash_verified:
        return "the hash chain of the ledger does not verify"
    mismatches = [it.text for it in response.findings if it.kind == job_pb2.FINDING_MISMATCH]
    return f"it is not reproducible: {mismatches[0]}" if mismatches else ""
