"""Makes a plain PyTorch loop a train job::

    with raftgrid.DiLoCo(model, optimizer, every=500) as run:    # or raftgrid.DataParallel
        for inputs, targets in run.batches(loader):
            ...
            optimizer.step()
            run.log(loss=loss)

A process computes the steps that the cluster assigns to it, of any shard. So the block sets all that
a step depends on: the model, the batches, the random numbers, and the state of the optimizer.
"""

from ._data_parallel import DataParallel
from ._local_steps import LocalSteps
from ._run import Run

__all__ = ["DataParallel", "LocalSteps", "Run"]
