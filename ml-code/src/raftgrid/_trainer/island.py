"""The ranks of one trainer, which torchrun starts on one machine (decision 0070).

Rank 0 talks to the job. The others get each step from it, and hand it their weights, metrics and
states. DDP or FSDP2 keeps their parameters together. A trainer with one process is an island too.
"""

from __future__ import annotations

import logging
import os
import zlib
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import Any, TypeVar

import numpy as np

from ..errors import ScriptRefused
from .snapshot import Snapshot

T = TypeVar("T")
_WAIT_MAX = timedelta(days=365)
"""The ranks wait for rounds, which have no deadline. torchrun ends them all if one fails."""
_COMPARED_VALUES = 256
_log = logging.getLogger("raftgrid")


class Island:
    """All ranks must call its methods in the same order."""

    def __init__(self, trains: bool) -> None:
        self.size = int(os.environ.get("LOCAL_WORLD_SIZE", "") or 1) if trains else 1
        self.rank = int(os.environ["LOCAL_RANK"]) if self.size > 1 else 0
        self._group: Any = None
        self._may_change_order = self.size > 2
        """The sum of two ranks has no order."""

    def from_first(self, compute: Callable[[], T]) -> T:
        """Calls `compute` on rank 0, and returns its result on all ranks."""
        if self.size == 1:
            return compute()
        self._connect()  # before rank 0 may wait for long
        found: T = self.gather(compute() if self.rank == 0 else None)[0]
        return found

    def gather(self, value: Any) -> list[Any]:
        """Returns the values of all ranks."""
        if self.size == 1:
            return [value]
        import torch.distributed

        values: list[Any] = [None] * self.size
        torch.distributed.all_gather_object(values, value, group=self._connect())
        # The files of snapshots must stay open until all ranks have opened them.
        torch.distributed.barrier(group=self._group)
        return values

    def is_connected(self) -> bool:
        """Returns False if the script has destroyed the process group of the ranks."""
        if self.size == 1:
            return True
        import torch.distributed

        return torch.distributed.is_initialized()

    def _connect(self) -> Any:
        import torch.distributed

        if self._group is None:
            if int(os.environ.get("WORLD_SIZE", self.size)) != self.size:
                raise ScriptRefused(
                    "the ranks of a trainer must run on one machine: start one trainer on each"
                )
            if not torch.distributed.is_initialized():
                torch.distributed.init_process_group()
            self._group = torch.distributed.new_group(backend="gloo", timeout=_WAIT_MAX)
        return self._group

    def fix_order_of_sums(self, module: Any) -> None:
        """Call it with the DDP wrapper, before the first batch. See `rank_order`."""
        if self._may_change_order:
            from . import rank_order

            self._may_change_order = not rank_order.fix(module)

    def _warn_of_order(self) -> None:
        if self._may_change_order and self.rank == 0:
            _log.warning(
                "raftgrid: after a restart, DDP may sum its ranks in another order, which changes "
                "the last bits: give raftgrid the DistributedDataParallel wrapper, without a "
                "communication hook, or make it with find_unused_parameters=True"
            )
        self._may_change_order = False

    def check_equal(self, what: str, arrays: Mapping[str, np.ndarray]) -> None:
        """Raises ScriptRefused if the ranks have other values, because only those of rank 0 count.
        It compares a sample of each array."""
        if self.size == 1:
            return
        if arrays:
            self._warn_of_order()
        every = {name: max(array.size // _COMPARED_VALUES, 1) for name, array in arrays.items()}
        samples = self.gather(
            {name: zlib.crc32(arrays[name].flat[::step].tobytes()) for name, step in every.items()}
        )
        for name in sorted(set().union(*samples)):
            if len({sample.get(name) for sample in samples}) > 1:
                raise ScriptRefused(
                    f"the ranks of this trainer have different {what} for `{name}`: "
                    "wrap the model in DistributedDataParallel, or shard its root with fully_shard"
                )

    def join_states(self, own: Sequence[Snapshot]) -> Snapshot:
        """Returns one file with the state of each rank. Needs no other rank."""
        if self.size == 1 or not any(own):
            return own[0]
        return Snapshot.join(
            [Snapshot([np.array([len(each) for each in own], "<u8").tobytes()]), *own]
        )

    def own_state(self, joined: Snapshot) -> Snapshot:
        """Undoes `join_states` for this rank."""
        if self.size == 1 or not joined:
            return joined
        lengths = np.frombuffer(bytes(joined.cut(0, 8 * self.size)), "<u8").tolist()
        start = 8 * self.size + sum(lengths[: self.rank])
        return joined.cut(start, start + lengths[self.rank])
