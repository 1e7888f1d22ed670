"""What the tasks of a run know from their job."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass

FIRST_NODE_ID = 1000
"""Flower's id of SuperNode 0. The id 1 means the server."""


@dataclass(frozen=True)
class Settings:
    """The name of the job, and the `config` that crates/tools/commands/src/job/flower.rs gives to a
    task."""

    job: str
    nodes: int
    run_config: list[str]
    node_config: list[str]
    seed: int | None = None
    """None if the run is private."""
    min_nodes: int | None = None
    """While so many SuperNodes run, the messages to the others fail. None: they wait."""
    hides_absent: bool = False
    """A SuperNode that has left is not in the grid, so the strategy decides whether to go on."""
    node: int | None = None
    """Number of this SuperNode, from 0. None for the ServerApp."""

    @property
    def waits_for_all(self) -> bool:
        return self.min_nodes is None and not self.hides_absent

    @property
    def run_id(self) -> int:
        return int.from_bytes(hashlib.sha256(self.job.encode()).digest()[:7], "big")

    @property
    def server_task(self) -> str:
        return f"{self.job}/serverapp"

    def node_task(self, node: int) -> str:
        return f"{self.job}/supernode-{node}"
