"""Lets the tasks of a run notice each other's end. A function that waits is for a thread of its
own."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

from .._common.services import Service
from .._generated import job_pb2, task_pb2, types_pb2
from ._exit import ending_on_faults, exit_now, fail
from ._limits import START_NOTE_S, TASK_CHECK_S
from ._mail import Mail
from ._settings import Settings


def in_background(function: Callable[..., None], *args: Any) -> None:
    threading.Thread(
        target=ending_on_faults()(function), args=args, name="raftgrid-tasks", daemon=True
    ).start()


def end_after_the_server(
    mail: Mail, settings: Settings, node: int, clean_up: Callable[[], None]
) -> None:
    """Calls `clean_up`, deletes the messages and ends this SuperNode when the ServerApp's task has
    ended.

    A last message from the ServerApp would come too early: its process can still be killed, and
    then it needs all replies again.
    """
    request = task_pb2.GetTaskRequest(task_id=settings.server_task)
    ended = (types_pb2.COMPLETED, types_pb2.FAILED)
    while (
        mail.client.call(Service(task_pb2, "TaskService"), "GetTask", request).task.status
        not in ended
    ):
        time.sleep(TASK_CHECK_S)
    clean_up()
    if node == 0:
        mail.discard_all(settings.server_task)
        mail.discard_keys("answer/")
    mail.discard_keys(f"to/{node}/")
    mail.discard_keys(f"from/{node}/")
    mail.discard_keys(f"missed/{node}/")
    mail.discard_keys(f"released/{node}/")
    mail.discard_all(settings.node_task(node))
    exit_now(0)


def absent_nodes(mail: Mail, settings: Settings) -> list[int]:
    """Returns the SuperNodes without a worker. Unless the run has `min_nodes`, it waits for their
    first start."""
    request = job_pb2.GetJobRequest(job_id=settings.job)
    tasks = mail.client.call(Service(job_pb2, "JobService"), "Get", request).tasks
    waiting = [task for task in tasks if task.status == types_pb2.PENDING]
    absent = {task.task_id for task in waiting if task.attempt > 0 or settings.min_nodes}
    return [node for node in range(settings.nodes) if settings.node_task(node) in absent]


def may_go_on_without(mail: Mail, settings: Settings, node: int) -> bool:
    """Returns whether this SuperNode is absent, and enough others are not."""
    absent = absent_nodes(mail, settings)
    return node in absent and settings.nodes - len(absent) >= (settings.min_nodes or 1)


def fail_with_a_supernode(mail: Mail, settings: Settings) -> None:
    """Fails the ServerApp when a SuperNode has failed for good, because its replies will never
    come."""
    request = job_pb2.GetJobRequest(job_id=settings.job)
    note_at = time.monotonic() + START_NOTE_S
    while True:
        time.sleep(TASK_CHECK_S)
        tasks = mail.client.call(Service(job_pb2, "JobService"), "Get", request).tasks
        for task in tasks:
            if task.status == types_pb2.FAILED:
                fail(f"task {task.task_id} failed: {task.failure_reason}")
        waiting = [task.task_id for task in tasks if task.attempt == 0]
        if waiting and time.monotonic() > note_at:
            print(
                f"{len(waiting)} SuperNodes wait for a worker; "
                f"to see why: gridctl task describe {waiting[0]}"
            )
            note_at = float("inf")
