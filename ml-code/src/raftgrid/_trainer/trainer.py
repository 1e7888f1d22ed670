"""What a trainer keeps from one step to the next."""

from __future__ import annotations

import contextlib
import hashlib
import logging
import os
import sys
import tempfile
import time
import weakref
from collections import deque
from collections.abc import Callable, Container, Iterator
from typing import Any

from .._aggregation.round_rule import RoundRule
from .._common.limits import REJECTED_STEPS_KEPT
from .._tensors import adapter, frozen, pytree, tensor_file, torch_module
from .._tensors.frozen import Description, FrozenFile
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Buffer, File, Params, Values
from ..errors import RaftgridError, ScriptRefused
from ..optimizer import DiLoCo, FedAdam, FedAvg, FedAvgM
from . import memory
from .backend import Backend, Outcome, PushResult, StepInfo
from .drain import Drain
from .held_states import HeldStates
from .island import Island
from .kernels import use_deterministic_kernels
from .local_backend import LocalBackend
from .model_use import ModelUse
from .snapshot import Snapshot

_log = logging.getLogger("raftgrid")


class Trainer:
    """Holds the last model and the states of shards, and notices mistakes of the script."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.is_local = isinstance(backend, LocalBackend)
        self.is_private = os.environ.get("RAFTGRID_PRIVATE", "") not in ("", "0")
        self.has_tolerance = "RAFTGRID_TOLERANCE" in os.environ
        self.island = Island(trains=backend.info.num_shards > 0)
        self.states = HeldStates(backend)
        self.drain = Drain(self._save_for_next_trainer)
        self.bits = 32
        """Of each float32 value that this trainer sends."""
        self.fetch_s = 0.0
        """How long this process has waited for models."""
        self.repeated_s = 0.0
        """The time of restores, and of steps that didn't count, since the last one that did."""
        self.untrained: set[str] = set()
        """Tensors of the first module that had no gradient."""
        self._first_module: Callable[[], Any] = lambda: None
        self._has_offered_model = False
        self._own_description: Description | None = None
        self._description: Description | None = None
        """That of the job's model. None: the model is complete, even if the script freezes
        layers."""
        self._guard = frozen.Guard()
        self._has_hashed_at_end = False
        self._model: Buffer | None = None
        self._model_version = -1
        self._model_arrays: Params | None = None
        """Views of `_model`."""
        self._model_use = ModelUse()
        self._rejected: deque[tuple[int, int]] = deque(maxlen=REJECTED_STEPS_KEPT)
        self._expects_deltas = False
        self._warned_of_public_noise = False

    def init_model(
        self, params: Any, rule: RoundRule, trained_later: Any, store_frozen: bool | None
    ) -> PushResult:
        """See `Job.init_model`."""
        if not self.is_private:
            use_deterministic_kernels(None if self.is_local else self.backend)
        self.bits = rule.bits
        self._expects_deltas = isinstance(rule.optimizer, (FedAvg, FedAvgM, FedAdam, DiLoCo))
        tensors: frozen.Tensors = {}
        if pytree.is_module(params):
            self._reshard(params)
            self.island.fix_order_of_sums(params)
            self.untrained = torch_module.untrained(params)
            self._first_module = weakref.ref(params)
            tensors = frozen.select(params, trained_later)
        own = self._describe(params, tensors) if tensors else None
        self._has_offered_model = True
        self._own_description = own
        values = torch_module.values(params, frozen=tensors) if tensors else pytree.values(params)
        stored: File | None = None
        if own is not None and (own.adapter_name is None if store_frozen is None else store_frozen):
            stored = self._for_first_rank(
                FrozenFile(tensors), own.artifact(self.backend.info.job_id)
            )
        result = self.island.from_first(lambda: self._offer_model(values, rule, stored))
        self.share_local_model()
        self._model_use.note_first(params, result.outcome is not Outcome.MISMATCH)
        return result

    def _for_first_rank(self, file: FrozenFile, artifact: str) -> File | None:
        """Returns a file that rank 0 can read without the others. It may return None if the
        artifact exists."""
        if not file.is_sharded:
            return file
        if not self.island.from_first(lambda: self.backend.needs_frozen(artifact)):
            return None
        with tempfile.TemporaryFile() as copy:
            copy.writelines(view for view in file.views() if self.island.rank == 0)
            return Snapshot.of_file(copy)

    def _offer_model(self, values: Params, rule: RoundRule, frozen_file: File | None) -> PushResult:
        own = self._own_description
        file = tensor_file.to_file(values, own.to_json() if own else "")
        memory.check(len(file))

        def store() -> None:
            if own is not None and frozen_file is not None:
                self.backend.store_frozen(own.artifact(self.backend.info.job_id), frozen_file)

        if self.backend.info.is_init_task:
            store()  # the other trainers wait for model 0, so they find the artifact
        result = self.backend.init_model(file, rule)
        if result.outcome is Outcome.REJECTED:
            raise ScriptRefused(f"the model was rejected: {result.reason}")
        if own is not None and not result.ok:
            self.model(None, b"")  # compares the descriptions
        if result.ok or self._description is not None:
            store()  # the init task may have died, and no step may begin without the artifact
        return result

    def share_local_model(self) -> None:
        """Without a cluster, the other ranks of an island get the newest model from rank 0."""
        backend = self.backend
        if self.island.size == 1 or not isinstance(backend, LocalBackend):
            return
        version, model = backend.newest_model()
        if len(set(self.island.gather(version))) > 1:
            version, file = self.island.from_first(
                lambda: (version, Snapshot.copy_of(tensor_file.File([model])))
            )
            if self.island.rank > 0:
                backend.follow(version, bytes(file))

    def keep_last_round(self) -> None:
        """Stores the states of a job that has ended, so that another job can begin there."""
        if self.backend.final_version() is None:
            return
        try:
            self.states.store_all()
        except RaftgridError as error:
            _log.warning(
                "no job can branch from the last round, because a state wasn't stored: %s", error
            )

    def _save_for_next_trainer(self) -> None:
        if not self.backend.has_ended():
            self.states.store_all()
            self.backend.wait_for_offers()

    def _describe(self, module: Any, tensors: frozen.Tensors) -> Description:
        parameters = torch_module.parameters(module, tensors)
        if not parameters:
            raise ScriptRefused(
                "all parameters are frozen: unfreeze some, or pass them as trained_later"
            )
        trained = {**parameters, **torch_module.buffers(module, tensors)}
        return Description(self._guard.sha256(module, tensors), *adapter.describe(module, trained))

    def model(self, version: int | None, model_id: bytes) -> Params:
        """Returns a model as read-only arrays. The arguments are those of `Backend.get_model`."""
        if version is None or version != self._model_version or self._model_arrays is None:
            # Frees the last model first, so that memory never holds two large ones.
            self._model_version = -1
            self._model = None
            self._model_arrays = None
            started_s = time.monotonic()
            self._model_version, self._model = self.backend.get_model(version, model_id)
            self.fetch_s += time.monotonic() - started_s
            arrays = tensor_file.from_bytes(self._model)
            self._description = Description.of_model(self._model)
            if self._description is not None and self._has_offered_model:
                self._description.check_equals(self._own_description)
            self._model_arrays = arrays
        return dict(self._model_arrays)

    def raw_gradient(self, step: StepInfo, values: Values) -> RawGradient:
        """Returns what the backend gets for a step. Raises TensorFileError."""
        model = self._model_arrays if self._model_version == step.model_version else None
        return RawGradient.of(values, self.bits, model or {})

    def model_sha256(self) -> str:
        return "" if self._model is None else hashlib.sha256(self._model).hexdigest()

    def load(self, version: int | None, model_id: bytes, params: Any) -> Any:
        """See `Step.load`."""
        model = self.model(version, model_id)
        self._reshard(params)
        loaded = params
        if self._description is not None and pytree.is_module(params):
            torch_module.fill(
                params, model, self._guard.check(params, model, self._description.frozen)
            )
        else:
            loaded = pytree.fill({} if params is None else params, model)
        self._model_use.note_load(self._model_version, params)
        return loaded

    def _reshard(self, params: Any) -> None:
        if "torch.distributed.fsdp" in sys.modules and pytree.is_module(params):
            torch_module.reshard(params)

    def check_frozen(self, step: StepInfo, pushed: Any) -> Container[str]:
        """Returns the names of the frozen tensors. Raises RaftgridError if the script has changed
        or unfrozen one.

        pushed: what the script pushes. If that is no module, the first module is checked.
        """
        module = pushed if pytree.is_module(pushed) else self._first_module()
        if module is None:
            return ()
        self._reshard(module)
        model = self.model(step.model_version, step.model_id)
        if self._description is None:
            return ()
        # The marks can miss a swap of a few values. The job must not complete with one.
        reads_all = step.round + 1 == self.backend.info.rounds and not self._has_hashed_at_end
        tensors = self._guard.check(module, model, self._description.frozen, reads_all)
        self._has_hashed_at_end |= reads_all
        frozen.check_not_trained(tensors)
        return tensors

    def check_model_was_loaded(self, step: StepInfo) -> None:
        """Raises ScriptRefused if the script has computed a step from an old model."""
        with self.refusals():
            self._model_use.check(step.model_version)

    @contextlib.contextmanager
    def refusals(self) -> Iterator[None]:
        """Tells the job of an error that every retry would have, too."""
        try:
            yield
        except ScriptRefused as error:
            self.backend.report_refusal(str(error))
            raise

    def check_gradient_is_expected(self, step: StepInfo) -> None:
        """Warns once if the optimizer takes deltas. It's no error, because the script may compute
        them itself."""
        if self._expects_deltas:
            self._expects_deltas = False
            _log.warning(
                "%s: the optimizer subtracts what step.push sends: "
                "to send new parameters after local steps, call step.push_delta(None, params)",
                step,
            )

    def check_noise_is_secret(self) -> None:
        """Refuses Opacus in a job with public seeds. Without a cluster, it warns once."""
        if self.is_private or self._warned_of_public_noise or "opacus" not in sys.modules:
            return
        why = "the script uses Opacus, but the job's seed gives away its noise and its batches"
        if not self.is_local:
            raise ScriptRefused(
                f"{why}: submit the job with --private, or with private = true in [train]"
            )
        self._warned_of_public_noise = True
        _log.warning("%s: set RAFTGRID_PRIVATE=1", why)

    def count_rejection(self, step: StepInfo, reason: str) -> None:
        """Raises RaftgridError if the same step was rejected before: the script would repeat it
        forever."""
        if (step.round, step.shard) in self._rejected:
            raise RaftgridError(f"{step} was rejected twice: {reason}")
        self._rejected.append((step.round, step.shard))
