"""Makes a plain PyTorch loop a train job::

    with raftgrid.DiLoCo(model, optimizer, every=500):    # or raftgrid.DataParallel
        for epoch in range(10):
            for inputs, targets in loader:
                ...
                optimizer.step()
            validate(model)

A process computes the steps that the cluster assigns to it, of any shard. So the block sets all
that a step depends on: the model, the batches, the random numbers, the state of the optimizer, and
the variables of the loop.
"""

from ._data_parallel import DataParallel
from ._local_steps import LocalSteps
from ._run import Run, split

__all__ = ["DataParallel", "LocalSteps", "Run", "split"]
