"""Runs the ServerApp, from its beginning in each attempt."""

from __future__ import annotations

import hashlib
import traceback
from pathlib import Path

import numpy as np
import safetensors.numpy
from flwr.app import ArrayRecord, RecordDict
from flwr.common.config import get_metadata_from_config
from flwr.supercore.run import Run

from ..job import Job
from ..seeds import Seed, new_secret, shard_seed
from ._app import App, fail_for_missing_module
from ._exit import ending_on_faults, fail
from ._grid import DurableGrid
from ._mail import Mail
from ._seeds import Seeder
from ._settings import Settings
from ._strategies import FinalArrays, order_legacy_results
from ._tasks import fail_with_a_supernode, in_background

ARRAYS_FILE = "arrays.safetensors"
"""An output of the task."""


def run_server(job: Job, settings: Settings) -> None:
    """Sets the task's result, which `gridctl job audit` prints."""
    app = App(settings)
    arrays_file = Path(ARRAYS_FILE).absolute()
    run = Run.create_empty(settings.run_id)
    run.fab_id, run.fab_version = get_metadata_from_config(app.project)
    run.override_config = app.overrides
    with ending_on_faults():
        mail = Mail(settings, settings.server_task)
        grid = DurableGrid(mail, run, settings, job.attempt)
        seed = _seed(mail, settings)
    in_background(fail_with_a_supernode, mail, settings)
    if job.attempt > 1:
        print(
            f"attempt {job.attempt}: "
            "the ServerApp starts again, and gets the replies that it had before"
        )
    order_legacy_results()
    final = FinalArrays()
    context = app.context(RecordDict())
    Seeder().seed(seed)
    try:
        app.load("serverapp")(grid=grid, context=context)
    except ModuleNotFoundError as error:
        fail_for_missing_module(error)
    except (Exception, SystemExit) as error:
        if not isinstance(error, SystemExit) or error.code:
            fail(traceback.format_exc())
    # Flower's strategies continue even if all clients fail.
    if grid.error_replies and grid.error_replies == grid.outbox.sent:
        fail(f"all {grid.error_replies} messages got an error; see gridctl job logs {job.job_id}")
    if grid.error_replies:
        print(
            f"warning: {grid.error_replies} of {grid.outbox.sent} messages got an error as their "
            f"reply; see gridctl job logs {job.job_id}"
        )
    with ending_on_faults():
        grid.finish()
        audit = {
            "private": settings.seed is None,
            "supernodes": settings.nodes,
            "attempts": job.attempt,
            "messages": grid.outbox.sent,
            "replayed": grid.outbox.replayed,
            "differences": grid.outbox.differences,
            "losses": grid.losses,
            "depends_on_timing": grid.depends_on_timing,
            "arrays_sha256": _save(final.get(context), arrays_file),
        }
        job.result({"flower": audit})


def _seed(mail: Mail, settings: Settings) -> Seed:
    """Returns the same seed in each attempt, because the stored replies fit only the same messages.

    The seed of a private run lies beside the replies. The ServerApp's noise can't hide these from
    their readers anyway. It hides them from those who get only the model.
    """
    if settings.seed is not None:
        return shard_seed(settings.seed, 0, 0)
    secret = mail.get("secret")
    if secret is None:
        secret = new_secret().hex()
        mail.put("secret", secret)
    return bytes.fromhex(secret)


def _save(arrays: ArrayRecord | None, path: Path) -> str:
    """Returns the SHA-256 of the file, or "" if there is none."""
    if not arrays:
        return ""
    try:
        data = safetensors.numpy.save(
            {name: np.asarray(array.numpy(), order="C") for name, array in arrays.items()}
        )
    except Exception as error:  # arrays of text, or in another format; the run has succeeded anyway
        print(f"the final arrays don't fit into {ARRAYS_FILE}: {error}")
        return ""
    path.write_bytes(data)
    return hashlib.sha256(data).hexdigest()
