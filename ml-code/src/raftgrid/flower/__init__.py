"""Runs Flower apps as they are. `gridctl flower run` submits a job, and its tasks call `main`.

The task JOB/serverapp runs the ServerApp, and each task JOB/supernode-N runs the ClientApp. They
talk through replicated keys. docs/internals/decisions/0052-flower.md has the reasons,
and 0064-private-jobs.md says what stays at a site.
"""

from __future__ import annotations

from importlib import metadata

from ..job import init
from ._exit import ending_on_faults, fail
from ._settings import Settings

TESTED_VERSIONS = ("1.42",)
"""Versions of flwr. This package uses its internals, which change between versions."""


def main() -> None:
    """Runs this task's part of the app in the current folder. A failure ends the process: with
    status 75 if a retry may help, and otherwise with 65."""
    _check_version()
    with ending_on_faults():
        job = init()
        settings = Settings(job=job.job_id, **job.config)
    if settings.node is None:
        from ._server import run_server

        run_server(job, settings)
    else:
        from ._supernode import run_supernode

        run_supernode(settings, settings.node)


def _check_version() -> None:
    try:
        version = metadata.version("flwr")
    except metadata.PackageNotFoundError:
        version = ""
    if ".".join(version.split(".")[:2]) not in TESTED_VERSIONS:
        found = f"flwr {version}" if version else "no flwr"
        fail(
            f"this worker has {found}, and raftgrid is tested with flwr "
            f"{', '.join(TESTED_VERSIONS)}: install 'flwr=={TESTED_VERSIONS[-1]}.*' on the workers"
        )
