"""Runs a function as the script of a job. Its processes are forks, which needn't import PyTorch."""

import atexit
import logging
import os
import socket
import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

import torch

from raftgrid._trainer import job_folder
from raftgrid.selftest import _outputs
from raftgrid.selftest._folder_job import FolderJob

# The first optimizer imports much of PyTorch.
torch.optim.Adam([torch.zeros(1)]).step()
torch.use_deterministic_algorithms(torch.are_deterministic_algorithms_enabled(), warn_only=True)


def fork(script, folder, variables, ranks=1):
    folder.mkdir()
    if pid := os.fork():
        os.setpgid(pid, pid)
        return pid
    os.setpgid(0, 0)
    os.chdir(folder)
    _run_and_exit(script if ranks == 1 else partial(_run_ranks, script, ranks), variables)


def _run_ranks(script, ranks):
    """Does what torchrun does on one machine."""
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    common = {
        "MASTER_ADDR": "127.0.0.1",
        "MASTER_PORT": str(port),
        "WORLD_SIZE": str(ranks),
        "LOCAL_WORLD_SIZE": str(ranks),
        "GROUP_RANK": "0",
        "TORCHELASTIC_RUN_ID": "test",
        "TORCHELASTIC_USE_AGENT_STORE": "True",
        "GLOO_SOCKET_IFNAME": "lo",
    }
    for rank in map(str, range(ranks)):
        if os.fork() == 0:
            _run_and_exit(script, common | {"RANK": rank, "LOCAL_RANK": rank})
    _store = torch.distributed.TCPStore(
        "127.0.0.1", port, is_master=True, master_listen_fd=listener.detach()
    )
    for _ in range(ranks):
        if code := os.waitstatus_to_exitcode(os.wait()[1]):
            raise SystemExit(code)


def _run_and_exit(script, variables):
    try:
        os.environ.update(variables)
        torch.set_num_threads(1)
        atexit._clear()
        vars(sys).pop("last_value", None)
        status = _status_of(script)
        atexit._run_exitfuncs()
        os._exit(status)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


def _status_of(script):
    try:
        script()
    except SystemExit as stop:
        return stop.code or 0
    return 0


class Jobs:
    """A script takes `ported`, and its options."""

    def __init__(self, root):
        self._root = root

    def new_folder(self):
        return Path(tempfile.mkdtemp(dir=self._root))

    def original(self, script, ranks=1, **options):
        """Returns the folder of the script before the port."""
        folder = self.new_folder() / "original"
        assert os.waitpid(fork(partial(script, False, **options), folder, {}, ranks), 0)[1] == 0
        return folder

    def port(self, script, shards, kills=(), victim=0, outputs=(".",), ranks=1, **options):
        launch = partial(fork, partial(script, True, **options), ranks=ranks)
        job = FolderJob(self.new_folder(), launch, shards, outputs)
        job.run(kills, victim)
        assert job.kills == len(kills)
        assert job.ledger.get(job_folder.MISMATCH) is None
        return job


def logged(script):
    """Returns a script that writes the warnings of raftgrid into the file `log`."""

    def run(*args, **options):
        logging.getLogger("raftgrid").addHandler(logging.FileHandler("log"))
        script(*args, **options)

    return run


def assert_same_files(one, other):
    """Compares all tensors and all `.txt` files in two folders."""
    first = _outputs.read(one)
    assert first.tensors
    assert _outputs.differences(first.tensors, _outputs.read(other).tensors) == []
    for path in one.glob("*.txt"):
        assert (other / path.name).read_text() == path.read_text(), path.name
