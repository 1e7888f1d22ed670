"""Runs a function as the script of a job. Its processes are forks, which needn't import PyTorch."""

import atexit
import os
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


def fork(script, folder, variables):
    folder.mkdir()
    if pid := os.fork():
        os.setpgid(pid, pid)
        return pid
    try:
        os.setpgid(0, 0)
        os.chdir(folder)
        os.environ.update(variables)
        torch.set_num_threads(1)
        atexit._clear()
        vars(sys).pop("last_value", None)
        script()
        atexit._run_exitfuncs()
        os._exit(0)
    except SystemExit as stop:
        os._exit(stop.code)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


class Jobs:
    """A script takes `ported`, and its options."""

    def __init__(self, root):
        self._root = root

    def new_folder(self):
        return Path(tempfile.mkdtemp(dir=self._root))

    def original(self, script, **options):
        """Returns the folder of the script before the port."""
        folder = self.new_folder() / "original"
        assert os.waitpid(fork(partial(script, False, **options), folder, {}), 0)[1] == 0
        return folder

    def port(self, script, shards, kills=(), victim=0, outputs=(".",), **options):
        launch = partial(fork, partial(script, True, **options))
        job = FolderJob(self.new_folder(), launch, shards, outputs)
        job.run(kills, victim)
        assert job.kills == len(kills)
        assert job.ledger.get(job_folder.MISMATCH) is None
        return job


def assert_same_files(one, other):
    """Compares all tensors and all `.txt` files in two folders."""
    first = _outputs.read(one)
    assert first.tensors
    assert _outputs.differences(first.tensors, _outputs.read(other).tensors) == []
    for path in one.glob("*.txt"):
        assert (other / path.name).read_text() == path.read_text(), path.name
