"""What the callback of a framework needs to write the framework's loop as a plain one."""
# ruff: noqa: SLF001

from __future__ import annotations

import logging
from typing import Any, Callable, Dict, Iterator, List, Optional, Sequence, Tuple

from ..job import Job
from ._run import Run
from ._slots import with_defaults
from ._source import Batch, Position
from ._sources import Around, has_length, source_of

_log = logging.getLogger("raftgrid")


class Driver:
    """Takes the batches of a block. Unlike a script, it can pause an epoch between two rounds.

    folders: their files are a part of each round, as the job's outputs are. The block must not be
    open yet.
    """

    def __init__(self, run: Run, loader: Any, folders: Sequence[str] = ()) -> None:
        self._run = run
        self._source = _Marked(source_of(run.job, loader, is_endless=False))
        run._rounds.outputs = [*run._rounds.outputs, *folders]

    def batches(self, continues_epoch: bool) -> Iterator[Tuple[Any, bool]]:
        """Yields each batch, and whether it is the last one of its epoch. At the end, the module
        has the job's model. A new process may get no batch, and continues at the job's last pause.

        continues_epoch: False begins the next epoch.
        """
        self._run._continues_epoch = continues_epoch
        return self._run._begin_epoch(self._source, is_endless=False)

    def pause(self) -> None:
        """Ends `batches` after this round. The call of shard 0 counts for all."""
        self._run._pauses = True

    def warn_if_job_has_ended(self, steps: int) -> bool:
        """Call it if the block has ended before the framework. Returns False if the job goes on
        without this process."""
        has_ended = (
            not self._run.job._worker_asks_to_stop()
            and self._run._rounds.state_before(None) is not None
        )
        if has_ended:
            _log.warning(
                "raftgrid: the job has ended after %d steps, before the Trainer: "
                "it needs more rounds",
                steps,
            )
        return has_ended


class _Marked(Around):
    def epoch(self, start: Position) -> Iterator[Batch]:
        return (
            batch._replace(value=(batch.value, batch.is_last)) for batch in self._inner.epoch(start)
        )


def length_of_shard(job: Job, loader: Any) -> Optional[int]:
    """Returns the batches of one shard in an epoch. It trusts the length of a stream."""
    length = source_of(job, loader, is_endless=False).length
    return -(-len(loader) // job.num_shards) if length is None and has_length(loader) else length


def by_name(callbacks: Sequence[Any]) -> Dict[str, Any]:
    """For `keep`. The names stay the same if a process has one more logger."""
    kinds = [type(each).__name__ for each in callbacks]
    return {f"{kinds[at]}{kinds[:at].count(kinds[at])}": each for at, each in enumerate(callbacks)}


class Attributes:
    """For `keep`: only some attributes of an object. `selects` gets the name and the value."""

    __slots__ = ("_owner", "_selects")

    def __init__(self, owner: Any, selects: Callable[[str, Any], bool]) -> None:
        self._owner = owner
        self._selects = selects

    @property
    def __dict__(self) -> Any:  # type: ignore[override]
        return self

    def items(self) -> List[Tuple[str, Any]]:
        return [
            (name, value)
            for name, value in with_defaults(self._owner).items()
            if self._selects(name, value)
        ]

    def __setitem__(self, name: str, value: Any) -> None:
        setattr(self._owner, name, value)
