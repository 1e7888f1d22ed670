"""Connects a job to workerd, which passes its calls on to the control plane.

workerd identifies the task by the token in the metadata of each call. All calls are safe to repeat,
because the control plane recognizes a gradient by its digest. So they are retried until workerd
gives a final answer. If workerd dies, the kernel kills this process. On systems where it doesn't,
the changed parent process ends the retries.
"""

from __future__ import annotations

import json
import logging
import os
import random
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, TypeVar

import google_crc32c
import grpc

from .._aggregation.round_rule import RoundRule
from .._client import artifacts, call_status
from .._client.control_plane import Client, check_process, client_from_environment
from .._client.tokens import Hidden
from .._common.backoff import backoff_s
from .._common.limits import (
    COMMIT_POLL_S,
    CORRUPT_ATTEMPTS_MAX,
    NEXT_SHARDS_WAIT_MS,
    ONE_CHUNK_BYTES_MAX,
    PROBLEM_CHARACTERS_MAX,
    RETRY_FIRST_S,
    RETRY_MAX_S,
    STATE_COPY_WAIT_S,
    STREAM_BYTES_PER_S_MIN,
    STREAM_TIMEOUT_S,
    UNARY_TIMEOUT_S,
)
from .._common.redaction import TASK_SECRETS
from .._common.services import Service
from .._generated import ml_pb2, types_pb2, workerd_pb2
from .._generated.wire_limits import (
    CHUNK_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    MODEL_BYTES_MAX,
    MOVED_STEP_MS_MIN,
)
from .._tensors.raw_gradient import RawGradient
from .._tensors.tensor_file import Buffer, File
from ..errors import LeaseLost, RaftgridError, ScriptRefused, TensorFileError, TransferError
from . import sealed_files
from .backend import GradientInfo, JobInfo, Outcome, PushResult, StateId, StateIsGone, StepInfo
from .data_rows import RowSpan
from .fingerprint import platform_fingerprint
from .model_download import Corrupt, ModelDownload
from .shared_buffer import SharedBuffer, SharedCopy
from .snapshot import Location, Snapshot

T = TypeVar("T")
_log = logging.getLogger("raftgrid")

_RETRIED = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.ABORTED,
}
_OUTCOMES = {
    ml_pb2.ACK_ACCEPTED: Outcome.ACCEPTED,
    ml_pb2.ACK_OFFERED: Outcome.OFFERED,
    ml_pb2.ACK_DUPLICATE: Outcome.DUPLICATE,
    ml_pb2.ACK_STALE: Outcome.STALE,
    ml_pb2.ACK_REJECTED: Outcome.REJECTED,
    ml_pb2.ACK_MISMATCH: Outcome.MISMATCH,
}
_OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 2000),
    ("grpc.enable_http_proxy", 0),  # workerd runs on this machine
    ("grpc.enable_retries", 0),  # gRPC doesn't know which calls are safe to retry
]
_STEPS_LIFETIME_S = MOVED_STEP_MS_MIN / 1000 / 4
_FILE_KEY = "raftgrid-file"
"""Metadata with the location of a file that replaces the bytes of a stream (see `sealed_files` and
`shared_buffer`)."""


class WorkerdBackend:
    """The task of this process, as workerd knows it. `address` is HOST:PORT."""

    def __init__(self, address: str, token: str) -> None:
        check_process()
        self._channel = grpc.insecure_channel(address, options=_OPTIONS)
        self._task = Service(workerd_pb2, "WorkerdService").stub(self._channel)
        self._ml = Service(ml_pb2, "MLWorkerService").stub(self._channel)
        # On the wire, a stream of one message is a unary call, which needs no thread in Python.
        self._send_one_chunk = self._channel.unary_unary(
            "/raftgrid.v1.MLWorkerService/SendGradients",
            request_serializer=ml_pb2.GradientChunk.SerializeToString,
            response_deserializer=ml_pb2.Ack.FromString,
        )
        self._metadata = (("raftgrid-token", Hidden(token)),)
        self._parent = os.getppid()
        self._jitter = random.Random()  # retries must not change the state of the script's `random`
        self._steps: deque[StepInfo] = deque()
        self._steps_expire_s = 0.0
        self._offered_round: int | None = None
        """The round of the last gradient, if the worker holds it."""
        self._final_version: int | None = None
        self._optimizer: ml_pb2.Optimizer | None = None
        """That of the job, if it had one when this attempt began."""
        self._stored_here: dict[int, str] = {}
        """By shard: the artifact of its newest state, if the worker has failed to keep that."""
        self._final_stored_here = ""
        """The same for the state behind a loop."""
        self._model_digests: dict[int, bytes] = {}
        """It has only the last model."""
        self._distrusts_state = False
        self._should_stop = False
        self._pins_shards = False
        self._replicas: Client | None = None
        self._opens_models = True
        """False after this process has failed to open a sealed file."""
        self._shares_memory = sys.platform == "linux"
        self._buffer: SharedBuffer | None = None
        self.info = self._hello()

    def _hello(self) -> JobInfo:
        request = workerd_pb2.HelloRequest()
        response = self._call(
            "Hello",
            lambda: self._task.Hello(request, timeout=UNARY_TIMEOUT_S, metadata=self._metadata),
        )
        self._optimizer = response.optimizer if response.HasField("optimizer") else None
        return JobInfo(
            job_id=response.job_id,
            task_id=response.task_id,
            attempt=response.attempt,
            num_shards=response.num_shards,
            rounds=response.rounds,
            seed=response.seed,
            node_id=response.node_id,
            config=parse_config(response.config_json),
            is_init_task=response.init_task,
            outputs=tuple(response.outputs),
        )

    def init_model(self, file: File, rule: RoundRule) -> PushResult:
        first: dict[str, Any] = dict(
            optimizer=rule.optimizer_message(),
            pins_shards=rule.pins_shards,
            digest=file.sha256(),
        )
        self._pins_shards = rule.pins_shards
        if self._optimizer is not None and self._optimizer != first["optimizer"]:
            reason = _other_optimizer(self._optimizer, first["optimizer"])
            self.report_refusal(reason)
            raise ScriptRefused(reason)
        combine = rule.combine_message()
        if combine is not None:
            first["combine"] = combine

        def send() -> ml_pb2.Ack:
            chunks = self._chunks(ml_pb2.InitModelChunk, file, first)
            return self._ml.InitModel(
                chunks, timeout=_stream_timeout(len(file)), metadata=self._metadata
            )

        return _push_result(self._call("InitModel", send))

    def needs_frozen(self, name: str) -> bool:
        return not artifacts.digest_of(self._client(), name)

    def store_frozen(self, name: str, file: File) -> None:
        if self.needs_frozen(name):
            artifacts.put(self._client(), name, file, "checkpoint")

    def next_step(self) -> StepInfo | None:
        if time.monotonic() > self._steps_expire_s:
            self._steps.clear()  # a trainer that has joined may have taken some
        while not self._steps:
            method = "RejectState" if self._distrusts_state else "NextShards"
            response = self._ask_for_steps(NEXT_SHARDS_WAIT_MS, method)
            if response.has_model and response.pins_shards != self._pins_shards:
                raise ScriptRefused(
                    "only a job whose first model came from raftgrid.Run can use it, and it must: "
                    "submit a new job, without initial_model"
                )
            if response.must_restart:
                return StepInfo(0, 0, 0, 0, 0, must_restart=True)
            if response.HasField("step_after_end"):
                return _step_info(response.step_after_end)._replace(is_after_end=True)
            self._steps.extend(_step_info(step) for step in response.steps)
            self._steps_expire_s = time.monotonic() + _STEPS_LIFETIME_S
            if self._steps:
                break
            if response.phase in ("JOB_FAILED", "JOB_REJECTED"):
                # The code after the loop would take the model for a trained one.
                raise RaftgridError(
                    "the job failed before its last round: gridctl job describe says why"
                )
            if response.finished:
                self._final_version = response.model_version if response.has_model else None
                return None
            if self.should_stop():
                return None
            time.sleep(RETRY_FIRST_S)  # workerd may answer without waiting
        return self._steps.popleft()

    def _ask_for_steps(self, wait_ms: int, method: str = "NextShards") -> Any:
        return self._call_ml(method, ml_pb2.NextShardsRequest(wait_ms=wait_ms), wait_ms)

    def _call_ml(self, method: str, request: Any, wait_ms: int = 0) -> Any:
        """Makes a small call of MLWorkerService, which the server may hold for `wait_ms`."""
        call = getattr(self._ml, method)
        timeout = wait_ms / 1000 + UNARY_TIMEOUT_S
        return self._call(method, lambda: call(request, timeout=timeout, metadata=self._metadata))

    def get_model(self, version: int | None, model_id: bytes) -> tuple[int, Buffer]:
        corrupt = 0
        download = ModelDownload(version, model_id)
        while True:
            try:
                self._call("GetModel", partial(self._receive, download))
                found, file = download.finish()
                self._model_digests = {found: download.blake3}
                return found, file
            except sealed_files.Unavailable as error:
                _log.debug("models are streamed from now on: %s", error)
                self._opens_models = False
                download = ModelDownload(version, model_id)
            except Corrupt as error:
                corrupt += 1
                if corrupt >= CORRUPT_ATTEMPTS_MAX:
                    raise TransferError(
                        f"failed to get the model {corrupt} times: {error}"
                    ) from error
                _log.warning("the model is corrupt and is fetched again: %s", error)
                if not download.is_resumable:
                    download = ModelDownload(version, model_id)

    def model_digest(self, version: int) -> bytes:
        return self._model_digests.get(version, b"")

    def distrust_state(self) -> None:
        self._distrusts_state = True
        self._steps.clear()

    def _receive(self, download: ModelDownload) -> None:
        request = ml_pb2.ModelRequest(
            job_id=self.info.job_id,
            task_id=self.info.task_id,
            version=download.version or 0,
            version_given=download.version is not None,
            offset=len(download.data),
        )
        accepts_file = self._opens_models and not download.data
        metadata = (*self._metadata, (_FILE_KEY, "1")) if accepts_file else self._metadata
        # workerd answers when it has the whole model. This process doesn't know the size yet.
        stream = self._ml.GetModel(
            request, timeout=_stream_timeout(MODEL_BYTES_MAX), metadata=metadata
        )
        try:
            for number, chunk in enumerate(stream):
                location = (
                    _file_location(stream.initial_metadata())
                    if accepts_file and number == 0
                    else ""
                )
                if location:
                    download.take_file(chunk, location)
                    return
                download.take(chunk, is_first=number == 0)
        finally:
            stream.cancel()

    def get_state(self, artifact: str, shard: int) -> Snapshot:
        with tempfile.TemporaryFile() as file:
            if artifacts.get_into(self._client(shard), artifact, file):
                return Snapshot.of_file(file)
        raise StateIsGone(
            f"a state of shard {shard} is missing: artifact {artifact} does not exist"
        )

    def put_state(self, file: File, shard: int) -> str:
        return artifacts.put(self._client(shard), "", file, "shard-state", self.info.job_id)

    def keep_state(self, name: StateId, state: Snapshot) -> None:
        self._stored_here.pop(name.shard, None)
        if not self._give_to_worker(name, state, is_final=False):
            artifact = self.put_state(state, name.shard)
            self._commit_state(name, artifact, is_final=False)
            self._stored_here[name.shard] = artifact

    def keep_final_state(self, name: StateId, state: Snapshot | None) -> None:
        if state is not None:
            is_kept = self._give_to_worker(name, state, is_final=True)
            self._final_stored_here = "" if is_kept else self.put_state(state, name.shard)
        if self._final_stored_here:
            self._commit_state(name, self._final_stored_here, is_final=True)
        elif state is None:
            # Only the worker has the bytes, so this process can't store them in its place.
            self._call("KeepState", partial(self._send_state, name, Snapshot([]), is_final=True))

    def _give_to_worker(self, name: StateId, state: Snapshot, is_final: bool) -> bool:
        """Returns False if the worker can't keep the state."""
        name = name._replace(blake3=name.blake3 or state.blake3())
        try:
            self._call("KeepState", partial(self._send_state, name, state, is_final))
        except LeaseLost:
            raise
        except RaftgridError as error:  # as when the worker's disk is full
            _log.warning("this step waits for the upload of its state: %s", error)
            return False
        return True

    def _send_state(self, name: StateId, state: Snapshot, is_final: bool) -> None:
        """Lends the state's files to the worker, or copies them if it can't open them."""

        def send(parts: Iterable[Snapshot | Location]) -> None:
            messages = _state_messages(name, len(state), is_final, parts)
            timeout = _stream_timeout(len(state))
            self._task.KeepState(messages, timeout=timeout, metadata=self._metadata)

        try:
            send(state.parts())
        except grpc.RpcError as error:
            if not _is_file_not_readable(error):
                raise
            send([state])

    def _commit_state(self, name: StateId, artifact: str, is_final: bool) -> None:
        if name.digest:
            request = ml_pb2.CommitStateRequest(
                id=_id_message(name), artifact=artifact, is_final=is_final
            )
            self._call_ml("CommitState", request)

    def await_state(self, shard: int) -> str:
        return self._stored_here.get(shard) or self._await_upload(shard, is_final=False)

    def await_final_state(self, shard: int) -> None:
        if not self._final_stored_here:
            self._await_upload(shard, is_final=True)

    def _await_upload(self, shard: int, is_final: bool) -> str:
        request = workerd_pb2.AwaitStateRequest(shard=shard, is_final=is_final)
        artifact = ""
        while not artifact:
            artifact = self._ask("AwaitState", request).artifact
        return artifact

    def get_held_state(self, name: StateId) -> Snapshot | None:
        deadline_s = time.monotonic() + STATE_COPY_WAIT_S
        wanted = _id_message(name)
        with tempfile.TemporaryFile() as file:
            while True:
                chunk = self._ask("GetState", ml_pb2.GetStateRequest(id=wanted, offset=file.tell()))
                file.write(chunk.data)
                if chunk.is_expected and time.monotonic() < deadline_s:
                    time.sleep(RETRY_FIRST_S)
                elif not chunk.data or file.tell() > chunk.total_bytes:
                    return None
                elif file.tell() == chunk.total_bytes:
                    return _if_intact(Snapshot.of_file(file), name.blake3 or chunk.blake3)

    def _ask(self, method: str, request: Any) -> Any:
        call = getattr(self._task, method)
        return self._call(
            method, lambda: call(request, timeout=STREAM_TIMEOUT_S, metadata=self._metadata)
        )

    def is_assigned(self, step: StepInfo) -> bool:
        steps = self._ask_for_steps(0).steps
        return any((each.round, each.shard) == (step.round, step.shard) for each in steps)

    def await_pace(self, round: int) -> bytes:
        request = ml_pb2.AwaitPaceRequest(round=round, wait_ms=NEXT_SHARDS_WAIT_MS)
        while True:
            response = self._call_ml("AwaitPace", request, request.wait_ms)
            if response.pace or response.is_round_over:
                return bytes(response.pace)
            time.sleep(RETRY_FIRST_S)  # workerd may answer without waiting

    def send_digest(self, round: int, shard: int, digest: bytes, sketch: bytes) -> None:
        fingerprint = platform_fingerprint() if self._pins_shards else b""
        request = ml_pb2.CompareGradientRequest(
            round=round, shard=shard, blake3=digest, sketch=sketch, platform_fingerprint=fingerprint
        )
        self._call_ml("CompareGradient", request)

    def _client(self, shard: int = 0) -> Client:
        """Returns the client for artifacts, which don't go through workerd. The first shard that
        needs it chooses its replica, so that the trainers spread their states over all of them."""
        if self._replicas is None:
            self._replicas = client_from_environment(waits=True)
            self._replicas.prefer(shard)
        return self._replicas

    def has_ended(self) -> bool:
        return bool(self._ask_for_steps(0).finished)

    def wait_for_offers(self) -> None:
        while self._offered_round is not None:
            response = self._ask_for_steps(0)
            if (
                response.finished
                or response.steps
                or response.rounds_committed > self._offered_round
            ):
                return
            time.sleep(COMMIT_POLL_S)

    def detach(self, raw: RawGradient) -> RawGradient:
        return raw._replace(file=self._share(raw.file) or Snapshot.copy_of(raw.file))

    def digest_of(self, step: StepInfo, raw: RawGradient) -> bytes:
        if raw.is_encoded and len(raw.file) <= ONE_CHUNK_BYTES_MAX:
            return raw.file.blake3()
        ack = self._send_gradient(raw, dict(round=step.round, shard=step.shard), is_replay=True)
        if not ack.digest:
            raise TensorFileError(f"{step}: {ack.reason}")
        return bytes(ack.digest)

    def push(self, step: StepInfo, raw: RawGradient, gradient: GradientInfo) -> PushResult:
        first: dict[str, Any] = dict(
            round=step.round,
            shard=step.shard,
            weight=gradient.weight,
            no_data=gradient.weight == 0.0,
            metrics_json=gradient.metrics_json.encode(),
            platform_fingerprint=platform_fingerprint(),
            shard_state_artifact=gradient.state.artifact,
            replayed_rounds=gradient.state.replayed_rounds,
            compute_ms=_milliseconds(gradient.compute_s),
            repeated_ms=_milliseconds(gradient.repeated_s),
            sketch=gradient.sketch,
            sync_message=gradient.sync_message,
            skipped=gradient.is_skipped,
            needs_main=gradient.needs_main,
            delay=gradient.delay,
            state_blake3=gradient.state_blake3,
        )
        if gradient.batches is not None:
            first["batches"] = types_pb2.BatchSpan(**gradient.batches._asdict())
        if (rows := gradient.rows) is not None:
            first["rows"] = types_pb2.RowSpan(
                total=rows.total,
                first=rows.first,
                count=rows.length,
            )
        ack = self._send_gradient(raw, first)
        self._distrusts_state = False
        if gradient.state.replayed_rounds:
            # The other steps may have newer states by now, or be needless.
            self._steps.clear()
        if ack.outcome == ml_pb2.ACK_OFFERED:
            self._offered_round = step.round
        return _push_result(ack)

    def _send_gradient(
        self, raw: RawGradient, first: dict[str, Any], is_replay: bool = False
    ) -> ml_pb2.Ack:
        """Sends the values in shared memory if it can, and otherwise in a stream."""
        copy = self._share(raw.file)
        if copy or is_replay or not raw.is_encoded:
            how = ml_pb2.RawGradient(
                bits=raw.bits, is_subtracted=raw.model is not None, is_replay=is_replay
            )
            first = dict(first, raw=how)
        if copy:
            ack = self._call("SendGradients", partial(self._send_location, copy, first))
            if ack is not None:
                return ack
        return self._call("SendGradients", partial(self._send_stream, raw.file, first))

    def _share(self, file: File) -> SharedCopy | None:
        """Returns None if the file must be streamed."""
        if not self._shares_memory or len(file) <= ONE_CHUNK_BYTES_MAX:
            return None
        if isinstance(file, SharedCopy):
            return file
        if self._buffer is None or self._buffer.capacity_bytes < len(file):
            self._buffer = None  # so that memory never holds two
            try:
                self._buffer = SharedBuffer(len(file))
            except OSError as error:
                self._stop_sharing(error)
                return None
        return self._buffer.copy(file)

    def _stop_sharing(self, cause: object) -> None:
        _log.debug("gradients are streamed from now on: %s", cause)
        self._shares_memory = False
        self._buffer = None

    def _send_location(self, copy: SharedCopy, first: dict[str, Any]) -> ml_pb2.Ack | None:
        """Returns None if workerd can't open the shared memory."""
        chunk = ml_pb2.GradientChunk(total_bytes=len(copy), **first)
        metadata = (*self._metadata, (_FILE_KEY, copy.buffer.location))
        timeout = _stream_timeout(len(copy))
        try:
            return self._send_one_chunk(chunk, timeout=timeout, metadata=metadata)
        except BaseException as error:
            self._buffer = None  # workerd may still read it, so it must not get the next gradient
            if not _is_file_not_readable(error):
                raise
            self._stop_sharing(error)
            return None

    def _send_stream(self, file: File, first: dict[str, Any]) -> ml_pb2.Ack:
        chunks = self._chunks(ml_pb2.GradientChunk, file, first)
        timeout = _stream_timeout(len(file))
        if len(file) <= ONE_CHUNK_BYTES_MAX:
            (chunk,) = chunks
            return self._send_one_chunk(chunk, timeout=timeout, metadata=self._metadata)
        return self._ml.SendGradients(chunks, timeout=timeout, metadata=self._metadata)

    def _chunks(self, message: Callable[..., T], file: File, first: dict[str, Any]) -> Iterator[T]:
        """Splits a file into messages. Only the first one has the fields `first` and the size."""
        head = dict(
            first, job_id=self.info.job_id, task_id=self.info.task_id, total_bytes=len(file)
        )
        offset = 0
        for data in file.chunks(CHUNK_BYTES_MAX):
            yield message(
                data=data,
                offset=offset,
                crc32c=google_crc32c.value(data),
                **(head if offset == 0 else {}),
            )
            offset += len(data)

    def final_version(self) -> int | None:
        return self._final_version

    def stop(self) -> None:
        self._steps.clear()
        self._call_ml("StopTraining", ml_pb2.StopTrainingRequest())
        self._ask_for_steps(0)  # the worker learns that no other trainer needs its states

    def report_refusal(self, reason: str) -> None:
        problem = ml_pb2.ScriptProblem(refusal=_for_report(reason))
        self._call_ml("ReportProblem", ml_pb2.ReportProblemRequest(problem=problem))

    def report_nondeterministic(self, operation: str) -> None:
        problem = ml_pb2.ScriptProblem(nondeterministic_operation=_for_report(operation))
        self._call_ml("ReportProblem", ml_pb2.ReportProblemRequest(problem=problem))

    def is_paused(self) -> bool:
        return self._ask_for_steps(0).phase == "JOB_PAUSED"

    def should_stop(self) -> bool:
        if self._should_stop:
            return True
        check_process()
        try:
            response = self._task.ShouldStop(
                workerd_pb2.ShouldStopRequest(), timeout=UNARY_TIMEOUT_S, metadata=self._metadata
            )
        except grpc.RpcError as error:
            self._raise_if_final("ShouldStop", error)
            return False  # the next call may know
        if response.stop:
            _log.warning("the task must stop: %s", response.reason)
        self._should_stop = response.stop
        return self._should_stop

    def set_result(self, result_json: str) -> None:
        request = workerd_pb2.SetResultRequest(result_json=result_json)
        self._call(
            "SetResult",
            lambda: self._task.SetResult(request, timeout=UNARY_TIMEOUT_S, metadata=self._metadata),
        )

    def close(self) -> None:
        self._channel.close()
        self._buffer = None

    def _call(self, name: str, attempt: Callable[[], T]) -> T:
        """Repeats `attempt` until it succeeds, or fails with an error that a retry can't fix."""
        check_process()
        failures = 0
        while True:
            try:
                return attempt()
            except grpc.RpcError as error:
                self._raise_if_final(name, error)
                if not failures:
                    _log.warning("%s is retried: %s", name, error.details())
                time.sleep(call_status.retry_after_s(error))
            time.sleep(
                backoff_s(failures, RETRY_FIRST_S, RETRY_MAX_S)
                * (0.5 + 0.5 * self._jitter.random())
            )
            failures += 1

    def _raise_if_final(self, name: str, error: grpc.RpcError) -> None:
        code = error.code()
        details = error.details() or ""
        call_status.raise_if_refused(name, error)
        if code is grpc.StatusCode.INVALID_ARGUMENT and name == "InitModel":
            raise ScriptRefused(f"the job refuses the model: {details}") from error
        if code not in _RETRIED:
            raise RaftgridError(f"failed to call {name}: {code.name}: {details}") from error
        if os.getppid() != self._parent:
            raise LeaseLost(f"{name}: the workerd that started this process is gone") from error


def _other_optimizer(of_job: ml_pb2.Optimizer, of_script: ml_pb2.Optimizer) -> str:
    """Says why the changed script of a resumed job is refused."""
    if "average" in (of_job.algorithm, of_script.algorithm):
        return (
            "a job can't change between the mean of models and an outer optimizer: "
            "keep `outer` and `bits` as they were, or submit a new job"
        )
    old, new = (" ".join(str(each).split()) for each in (of_job, of_script))
    return (
        "a job gets another optimizer or schedule only if it goes back: resume it with "
        f"--from-round and its last round, or keep the old ones. It has ({old}), the script ({new})"
    )


def _step_info(step: ml_pb2.ShardStep) -> StepInfo:
    return StepInfo(
        step.round,
        step.shard,
        step.num_shards,
        step.seed,
        step.round,
        step.model_id,
        step.shard_state_artifact,
        RowSpan(step.rows.total, step.rows.first),
        step.previous_digest,
        step.previous_round if step.previous_digest else None,
        tuple(map(_step_info, step.replay)),
        step.gradient_digest,
        tuple(step.sync_messages),
        has_moved=step.has_moved,
        has_same_program=step.has_same_program,
        held_state=_held_state(step) if step.HasField("held_state") else None,
        is_elastic=step.is_elastic,
        donor=_step_info(step.donor) if step.HasField("donor") else None,
        early_updates=step.early_updates,
    )


def _held_state(step: ml_pb2.ShardStep) -> StateId:
    name = step.held_state
    return StateId(name.shard, name.next_round, name.digest, name.epoch, step.held_state_blake3)


def _id_message(name: StateId) -> ml_pb2.StateId:
    return ml_pb2.StateId(
        shard=name.shard, next_round=name.next_round, digest=name.digest, epoch=name.epoch
    )


def _if_intact(state: Snapshot, blake3: bytes) -> Snapshot | None:
    if state.blake3() == blake3:
        return state
    _log.warning("a worker's copy of a state has another digest, so its steps are replayed")
    return None


def _state_messages(
    name: StateId, total_bytes: int, is_final: bool, parts: Iterable[Snapshot | Location]
) -> Iterator[workerd_pb2.StatePart]:
    yield workerd_pb2.StatePart(
        id=_id_message(name), total_bytes=total_bytes, is_final=is_final, blake3=name.blake3
    )
    for part in parts:
        if isinstance(part, Location):
            yield workerd_pb2.StatePart(**part._asdict())
        else:
            yield from (workerd_pb2.StatePart(data=data) for data in part.chunks(CHUNK_BYTES_MAX))


def _is_file_not_readable(error: BaseException) -> bool:
    return (
        isinstance(error, grpc.RpcError)
        and call_status.reason(error) == types_pb2.REASON_FILE_NOT_READABLE
    )


def _milliseconds(seconds: float) -> int:
    return min(max(round(seconds * 1000), 0), 2**32 - 1)


def _for_report(text: str) -> str:
    return TASK_SECRETS.text(text)[:PROBLEM_CHARACTERS_MAX]


def _file_location(metadata: Any) -> str:
    """Returns the location of the sealed file that a response names, or ""."""
    return next((str(value) for key, value in metadata or () if key == _FILE_KEY), "")


def parse_config(text: str) -> dict[str, Any]:
    """Parses the job's configuration, a JSON object. An empty text has none. Raises
    RaftgridError."""
    if not text.strip():
        return {}
    try:
        config = json.loads(text)
    except ValueError as error:
        raise RaftgridError(
            f"failed to read the job's configuration (RAFTGRID_CONFIG): {error}"
        ) from error
    if not isinstance(config, dict):
        raise RaftgridError(
            "failed to read the job's configuration (RAFTGRID_CONFIG): it must be a JSON object"
        )
    return config


def _push_result(ack: ml_pb2.Ack) -> PushResult:
    if ack.failure == types_pb2.REASON_STALE_LEASE:
        raise LeaseLost(ack.reason)
    outcome = _OUTCOMES.get(ack.outcome, Outcome.REJECTED)
    if outcome is Outcome.ACCEPTED and not ack.success:
        # ACCEPTED is also the value of a missing field. Only `success` says that it is durable.
        outcome = Outcome.REJECTED
    return PushResult(outcome, ack.reason, ack.position, ack.digest, ack.is_repetition)


def _stream_timeout(size_bytes: int) -> float:
    return STREAM_TIMEOUT_S + size_bytes / STREAM_BYTES_PER_S_MIN
