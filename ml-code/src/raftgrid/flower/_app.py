"""Loads the app in the current folder."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NoReturn

from flwr.app import Context, RecordDict
from flwr.common.config import get_fused_config_from_dir, get_project_config, parse_config_args
from flwr.common.constant import SUPERLINK_NODE_ID
from flwr.common.serde import recorddict_from_proto, recorddict_to_proto
from flwr.proto.recorddict_pb2 import RecordDict as RecordDictProto
from flwr.supercore.object_ref import load_app
from flwr.supercore.task_identity import TaskIdentity

from ._exit import fail
from ._settings import FIRST_NODE_ID, Settings


def to_bytes(records: RecordDict) -> bytes:
    return recorddict_to_proto(records).SerializeToString(deterministic=True)


def from_bytes(data: bytes) -> RecordDict:
    return recorddict_from_proto(RecordDictProto.FromString(data))


class _InvalidReference(Exception):
    """A component isn't MODULE:NAME, or its module lacks the name."""


class App:
    """The app's configuration for this task. Fails the task if it is invalid."""

    def __init__(self, settings: Settings) -> None:
        self._folder = Path.cwd()
        self._run_id = settings.run_id
        self._node_id = SUPERLINK_NODE_ID
        self._node_config = {}
        try:
            self.project = get_project_config(self._folder)
            self.overrides = parse_config_args(settings.run_config)
            self._run_config = get_fused_config_from_dir(self._folder, self.overrides)
            if settings.node is not None:
                self._node_id = FIRST_NODE_ID + settings.node
                own = [
                    text.replace("{partition-id}", str(settings.node))
                    for text in settings.node_config
                ]
                partition = {"partition-id": settings.node, "num-partitions": settings.nodes}
                self._node_config = {**partition, **parse_config_args(own)}
        except Exception as error:  # Flower raises several kinds
            fail(
                "invalid pyproject.toml, --run-config or --node-config: "
                f"{' '.join(str(error).split())}"
            )
        TaskIdentity.run_id = self._run_id
        TaskIdentity.node_id = self._node_id
        TaskIdentity.task_id = self._node_id

    def context(self, state: RecordDict) -> Context:
        return Context(
            self._run_id, self._node_id, dict(self._node_config), state, dict(self._run_config)
        )

    def load(self, component: str) -> Any:
        """Imports "serverapp" or "clientapp". Fails the task if pyproject.toml names something that
        doesn't exist. Raises what the module raises."""
        reference = self.project["tool"]["flwr"]["app"]["components"][component]
        advice = f'check {component} = "{reference}" in pyproject.toml'
        try:
            return load_app(reference, _InvalidReference, self._folder)
        except _InvalidReference as error:
            fail(f"{str(error).strip().splitlines()[0]}: {advice}")
        except ModuleNotFoundError as error:
            if not reference.replace(":", ".").startswith(f"{error.name}."):
                raise
            fail(
                f"the app needs the module {error.name!r}, "
                f"which is neither in its folder nor installed: {advice}"
            )


def fail_for_missing_module(error: ModuleNotFoundError) -> NoReturn:
    fail(
        f"the app needs the module {error.name!r}, which this worker lacks: "
        "install its package on the workers, or add --set 'task.requirements=[\"PACKAGE\"]'"
    )
