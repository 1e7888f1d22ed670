"""Makes DDP sum its ranks in their order, so that a restart changes no bit.

In an all-reduce, the place of a value in its bucket decides the order in which the ranks are
summed. DDP makes new buckets after the first batch of each process. A new process would therefore
sum its first batch in another order than the process that it replaces.
"""

# DDP compares the annotations of a hook with its own classes, so they can't be strings.

import functools
from typing import Any

import torch
import torch.distributed as dist


class _Exchange:
    """The mean of one bucket. Each rank gets one piece from all ranks, sums it, and sends the sum
    to all. That is the traffic of a ring."""

    def __init__(self, gradients: torch.Tensor, group: Any) -> None:
        devices = [] if gradients.device.type == "cpu" else [gradients.device]
        self.mean = torch.futures.Future(devices=devices)
        self._group = group
        self._length = len(gradients)
        padding = -len(gradients) % group.size()
        self._padded = torch.nn.functional.pad(gradients, (0, padding)).div_(group.size())
        self._pieces = torch.empty_like(self._padded)
        self._work = dist.all_to_all_single(self._pieces, self._padded, group=group, async_op=True)

    def send_sum(self) -> None:
        self._work.wait()
        own = functools.reduce(torch.add, self._pieces.chunk(self._group.size()))
        sums = list(self._padded.chunk(self._group.size()))
        work = dist.all_gather(sums, own, group=self._group, async_op=True)
        work.get_future().add_done_callback(self._finish)

    def _finish(self, gathered: Any) -> None:
        try:
            gathered.wait()
        except RuntimeError as error:
            self.mean.set_exception(error)
        else:
            self.mean.set_result(self._padded[: self._length])


class _Pipeline:
    """The pieces of a bucket travel while the backward pass fills the next one."""

    def __init__(self, group: Any) -> None:
        self.group = group
        self.running: _Exchange | None = None

    def send_sum(self) -> None:
        if self.running is not None:
            self.running.send_sum()
            self.running = None


def _mean(pipeline: _Pipeline, bucket: dist.GradBucket) -> torch.futures.Future[torch.Tensor]:
    pipeline.send_sum()
    gradients = bucket.buffer()
    if gradients.is_sparse:  # it always has a bucket of its own
        gradients /= pipeline.group.size()
        work = dist.all_reduce(gradients, group=pipeline.group, async_op=True)
        return work.get_future().then(lambda done: done.value()[0])
    exchange = _Exchange(gradients, pipeline.group)
    pipeline.running = exchange
    if bucket.is_last():
        pipeline.send_sum()
    return exchange.mean


def fix(module: Any) -> bool:
    """Call it before the first batch. Returns False if the module has no DDP, or one that has a
    communication hook already."""
    kind = torch.nn.parallel.DistributedDataParallel
    wrappers = [each for each in module.modules() if isinstance(each, kind)]
    for wrapper in wrappers:
        keeps_its_buckets = wrapper.find_unused_parameters and not wrapper.static_graph
        try:
            if not keeps_its_buckets:
                wrapper.register_comm_hook(_Pipeline(wrapper.process_group), _mean)
        except RuntimeError:
            return False
    return bool(wrappers)
