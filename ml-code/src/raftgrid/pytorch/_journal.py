"""The newest state of a shard, and what its syncs have returned since."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from .._common.limits import CARRIED_MODELS_MAX
from .._tensors import tensor_file
from .._tensors.tensor_file import Params
from .._trainer.snapshot import Snapshot
from ..errors import ScriptRefused
from . import _parts
from ._messages import Message
from ._parts import Parts


class Journal:
    """The cluster can replay only some rounds. But a script may pass any number of them without a
    place to store its state, as when it waits for a longer shard. Its stored state then carries the
    messages of these rounds, and the models that the script has loaded.

    round: the first one that a process computes from the state.
    state: empty for the start of the script.
    model_digest: the BLAKE3 of that round's model, if the process had it when it took the state.
    """

    def __init__(self, round: int, state: Parts, model_digest: bytes = b"") -> None:
        self.round = round
        self.state = state
        self.model_digest = model_digest
        self.messages: list[list[Message]] = []
        """Of each round since."""
        self._models: dict[int, Snapshot | None] = {round: None}
        """By their versions. None: only the cluster has it."""

    @classmethod
    def from_file(cls, round: int, file: Snapshot) -> Journal:
        """round: the first one that the file doesn't carry."""
        parts = _parts.unpack(file)
        carried = _parts.to_json(parts.pop("messages"))
        model_digest = bytes.fromhex(_parts.to_json(parts.pop("model digest")))
        journal = cls(round - len(carried), _parts.unpack(parts.pop("state")), model_digest)
        journal.messages = [[Message.decode(text.encode()) for text in each] for each in carried]
        journal._models.update({int(version): model for version, model in parts.items()})
        return journal

    def file_of_state(self) -> Snapshot:
        return self._file([], {})

    def file_with_rounds(self, fetch_model: Callable[[int], Params]) -> Snapshot:
        """Raises ScriptRefused if the script has loaded too many models."""
        if len(self._models) > CARRIED_MODELS_MAX:
            raise ScriptRefused(
                f"the script has synced {len(self.messages)} times without a place to store its "
                "state: loop over run.batches(range(steps)), which syncs by itself"
            )
        models = {
            version: model or Snapshot.copy_of(tensor_file.to_file(fetch_model(version)))
            for version, model in self._models.items()
        }
        self._models.update(models)
        return self._file(self.messages, models)

    def note_loaded(self, version: int) -> None:
        self._models.setdefault(version, None)

    def carried_model(self, version: int) -> Params | None:
        model = self._models.get(version)
        return None if model is None else tensor_file.from_bytes(bytes(model))

    def _file(self, rounds: Sequence[list[Message]], models: dict[int, Snapshot]) -> Snapshot:
        texts = [[message.encode().decode() for message in each] for each in rounds]
        parts = {
            "state": _parts.pack(self.state),
            "messages": _parts.of_json(texts),
            "model digest": _parts.of_json(self.model_digest.hex()),
        }
        return _parts.pack(parts | {str(version): model for version, model in models.items()})
