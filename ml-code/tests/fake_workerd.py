"""A gRPC server that behaves like workerd for one trainer. It computes models with the code of the
package, and can simulate faults."""

import hashlib
import threading
from concurrent import futures

import google_crc32c
import grpc
from blake3 import blake3
from messages import rule_of
from refusals import refuse
from sealed import Sealed
from servicers import add_servicer

import raftgrid
from raftgrid import shard_seed
from raftgrid._common.services import Service
from raftgrid._generated import ml_pb2, types_pb2, workerd_pb2
from raftgrid._generated.wire_limits import CHUNK_BYTES_MAX
from raftgrid._tensors import gradient_encoding, tensor_file
from raftgrid._tensors.raw_gradient import RawGradient

TOKEN = "a-token"
OPTIONS = [("grpc.max_receive_message_length", 4 * CHUNK_BYTES_MAX), ("grpc.so_reuseport", 0)]


class FakeWorkerd:
    """`faults` has a list of functions for each method. Each call takes one, and calls it first."""

    def __init__(self, num_shards=2, rounds=2, seed=7):
        self.num_shards = num_shards
        self.rounds = rounds
        self.seed = seed
        self.models = []
        self.state = None
        self.rule = None
        self.last_phase = "JOB_COMPLETED"
        self.states = {}
        self.digests = {}
        self.held = {}  # the bytes of states, by next round and shard
        self.store_state = None  # function(bytes) that returns an artifact
        self.is_new_machine_each_time = True
        self.row_total = 0
        self.cursors = {}
        self.ledger = {}
        self.accepted = 0
        self.results = []
        self.calls = []
        self.first_chunks = []
        self.mismatches = []
        self.model_requests = []
        self.faults = {}
        self.damage_chunk = None  # function(chunk) run over each model chunk that is sent
        self.names_files = False  # sealed files in place of streams
        self.opens_files = True
        self.buffers = []  # the location of each gradient that wasn't streamed
        self.kept_files = []
        self.location_of = lambda file: file.location
        self.streamed_bytes = 0
        self.is_init_task = False
        self.stop = False
        self.lock = threading.Lock()
        self.server = None
        self.port = 0

    def start(self):
        self.server = grpc.server(futures.ThreadPoolExecutor(max_workers=8), options=OPTIONS)
        add_servicer(self.server, Service(workerd_pb2, "WorkerdService"), self)
        add_servicer(self.server, Service(ml_pb2, "MLWorkerService"), self)
        self.port = self.server.add_insecure_port(f"127.0.0.1:{self.port}")
        assert self.port != 0
        self.server.start()
        return self

    def halt(self):
        self.server.stop(grace=None).wait()

    def _enter(self, name, context):
        self.calls.append(name)
        if dict(context.invocation_metadata()).get("raftgrid-token") != TOKEN:
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "wrong token")
        queue = self.faults.get(name)
        if queue:
            queue.pop(0)(self, context)

    def Hello(self, request, context):
        self._enter("Hello", context)
        if self.is_new_machine_each_time:
            self.held.clear()
        return workerd_pb2.HelloResponse(
            job_id="job-1",
            task_id="task-1",
            attempt=1,
            num_shards=self.num_shards,
            rounds=self.rounds,
            seed=self.seed,
            config_json='{"n": 3}',
            node_id="node-1",
            init_task=self.is_init_task,
        )

    def SetResult(self, request, context):
        self._enter("SetResult", context)
        self.results.append(request.result_json)
        return workerd_pb2.SetResultResponse()

    def ShouldStop(self, request, context):
        self._enter("ShouldStop", context)
        return workerd_pb2.ShouldStopResponse(stop=self.stop, reason="drained")

    def KeepState(self, request_iterator, context):
        """It uploads a state only if the trainer waits for it."""
        self._enter("KeepState", context)
        head, *parts = request_iterator
        if any(part.location for part in parts):
            refuse(context, grpc.StatusCode.UNIMPLEMENTED, types_pb2.REASON_FILE_NOT_READABLE, "")
        self.held[head.id.next_round, head.id.shard] = b"".join(part.data for part in parts)
        return workerd_pb2.KeepStateResponse()

    def AwaitState(self, request, context):
        self._enter("AwaitState", context)
        newest = max(round for round, shard in self.held if shard == request.shard)
        artifact = self.store_state(self.held[newest, request.shard])
        self.states[newest - 1, request.shard] = (artifact, 0)
        return workerd_pb2.AwaitStateResponse(artifact=artifact)

    def GetState(self, request, context):
        self._enter("GetState", context)
        state = self.held.get((request.id.next_round, request.id.shard), b"")
        data = state[request.offset : request.offset + CHUNK_BYTES_MAX]
        return ml_pb2.StateChunk(total_bytes=len(state), data=data, blake3=blake3(state).digest())

    def _collect(self, chunks):
        """Checks all chunks. Returns the first one and the file."""
        first = None
        data = bytearray()
        for chunk in chunks:
            assert len(chunk.data) <= CHUNK_BYTES_MAX
            assert chunk.offset == len(data)
            self.streamed_bytes += len(chunk.data)
            assert chunk.crc32c == google_crc32c.value(chunk.data)
            first = first or chunk
            data += chunk.data
        assert first.total_bytes == len(data)
        if isinstance(first, ml_pb2.InitModelChunk):
            assert first.digest == hashlib.sha256(data).digest()
        return first, bytes(data)

    def InitModel(self, request_iterator, context):
        self._enter("InitModel", context)
        first, data = self._collect(request_iterator)
        assert first.optimizer.algorithm
        with self.lock:
            if self.models:
                same = self.models[0] == data
                return ml_pb2.Ack(
                    success=same,
                    outcome=ml_pb2.ACK_DUPLICATE if same else ml_pb2.ACK_MISMATCH,
                    reason="model 0",
                )
            self.models.append(data)
            self.rule = rule_of(first)
        return ml_pb2.Ack(success=True, position=1)

    def NextShards(self, request, context):
        self._enter("NextShards", context)
        return self._next_shards()

    def StopTraining(self, request, context):
        self._enter("StopTraining", context)
        return ml_pb2.StopTrainingResponse()

    def ReportProblem(self, request, context):
        self._enter("ReportProblem", context)
        return ml_pb2.ReportProblemResponse()

    def CompareGradient(self, request, context):
        self._enter("CompareGradient", context)
        return self._compare(request.round, request.shard, request.blake3)

    def CommitState(self, request, context):
        self._enter("CommitState", context)
        step = (request.id.next_round - 1, request.id.shard)
        ack = self._compare(*step, request.id.digest)
        if ack.success:
            self.states[step] = (request.artifact, 0)
        return ack

    def _compare(self, round, shard, digest):
        if digest != self.digests[round, shard]:
            self.mismatches.append((round, shard))
            return ml_pb2.Ack(outcome=ml_pb2.ACK_MISMATCH)
        return ml_pb2.Ack(success=True, outcome=ml_pb2.ACK_DUPLICATE)

    def _next_shards(self):
        with self.lock:
            version = len(self.models) - 1
            answer = ml_pb2.NextShardsResponse(
                rounds=self.rounds,
                rounds_committed=version,
                model_version=version,
                has_model=True,
            )
            if version >= self.rounds:
                answer.finished = True
                answer.phase = self.last_phase
                return answer
            for shard in range(self.num_shards):
                if shard not in self.ledger:
                    artifact, replayed = self.states.get((version - 1, shard), ("", 0))
                    step = self._step(version, shard)
                    step.shard_state_artifact = artifact
                    step.previous_round = max(version - 1, 0)
                    step.previous_digest = self.digests.get((version - 1, shard), b"")
                    step.replay.extend(
                        self._step(earlier, shard) for earlier in range(version - replayed, version)
                    )
                    if replayed:
                        step.held_state.CopyFrom(ml_pb2.StateId(shard=shard, next_round=version))
                    answer.steps.append(step)
            return answer

    def _step(self, round, shard):
        return ml_pb2.ShardStep(
            round=round,
            shard=shard,
            num_shards=self.num_shards,
            seed=shard_seed(self.seed, round, shard),
            model_id=model_id(round),
            rows=types_pb2.RowSpan(total=self.row_total, first=self.cursors.get((round, shard), 0)),
            gradient_digest=self.digests.get((round, shard), b""),
        )

    def GetModel(self, request, context):
        self._enter("GetModel", context)
        self.model_requests.append(
            (request.version if request.version_given else None, request.offset)
        )
        version = request.version if request.version_given else len(self.models) - 1
        data = self.models[version]
        if self.names_files and "raftgrid-file" in dict(context.invocation_metadata()):
            file = Sealed(data)
            self.kept_files.append(file)
            context.send_initial_metadata((("raftgrid-file", self.location_of(file)),))
            chunk = self._head(version)
            if self.damage_chunk is not None:
                self.damage_chunk(chunk, context)
            yield chunk
            return
        for offset in range(request.offset, len(data), CHUNK_BYTES_MAX):
            part = data[offset : offset + CHUNK_BYTES_MAX]
            chunk = ml_pb2.ModelChunk(data=part, offset=offset, crc32c=google_crc32c.value(part))
            if offset == request.offset:
                chunk.MergeFrom(self._head(version))
            if self.damage_chunk is not None:
                self.damage_chunk(chunk, context)
            yield chunk

    def _head(self, version):
        data = self.models[version]
        return ml_pb2.ModelChunk(
            version=version,
            total_bytes=len(data),
            model_id=model_id(version),
            model_blake3=blake3(data).digest(),
        )

    def SendGradients(self, request_iterator, context):
        location = dict(context.invocation_metadata()).get("raftgrid-file")
        self.buffers += [location] if location else []
        self._enter("SendGradients", context)
        if location is None:
            first, data = self._collect(request_iterator)
        elif self.opens_files:
            (first,) = list(request_iterator)
            assert not first.data and first.HasField("raw")
            pid, descriptor, _ = location.split()
            with open(f"/proc/{pid}/fd/{descriptor}", "rb") as buffer:
                data = buffer.read(first.total_bytes)
        else:
            refuse(
                context,
                grpc.StatusCode.UNIMPLEMENTED,
                types_pb2.REASON_FILE_NOT_READABLE,
                "another namespace",
            )
        data = self._encode(first, data)
        if first.raw.is_replay:
            return ml_pb2.Ack(digest=blake3(data).digest())
        self.first_chunks.append(first)
        ack = self._accept(first, data)
        ack.digest = blake3(data).digest()
        queue = self.faults.get("after SendGradients")
        if queue:
            queue.pop(0)(self, context)
        return ack

    def _encode(self, first, data):
        if not first.HasField("raw"):
            return data
        model = tensor_file.from_bytes(self.models[first.round])
        base = model if first.raw.is_subtracted else None
        return bytes(RawGradient(tensor_file.File([data]), first.raw.bits, base).encode())

    def _accept(self, first, data):
        with self.lock:
            if first.round != len(self.models) - 1:
                return ml_pb2.Ack(outcome=ml_pb2.ACK_STALE, reason="the round is closed")
            before = self.ledger.get(first.shard)
            if before is not None:
                same = before[1] == data
                return ml_pb2.Ack(
                    success=same, outcome=ml_pb2.ACK_DUPLICATE if same else ml_pb2.ACK_MISMATCH
                )
            try:
                gradient_encoding.decode(tensor_file.from_bytes(self.models[-1]), data)
            except raftgrid.TensorFileError as error:
                return ml_pb2.Ack(outcome=ml_pb2.ACK_REJECTED, reason=str(error))
            self.ledger[first.shard] = (first.weight, data)
            self.states[first.round, first.shard] = (
                first.shard_state_artifact,
                first.replayed_rounds,
            )
            self.digests[first.round, first.shard] = blake3(data).digest()
            cursor = self.cursors.get((first.round, first.shard), 0)
            self.cursors[first.round + 1, first.shard] = cursor + first.rows.count
            if first.HasField("rows"):
                assert first.rows.first == cursor
                self.row_total = first.rows.total
            self.accepted += 1
            if len(self.ledger) == self.num_shards:
                in_order = [
                    self.ledger[shard]
                    for shard in sorted(self.ledger)
                    if self.ledger[shard][0] > 0.0
                ]
                model, self.state = self.rule.next_model(
                    self.models[-1], self.state, in_order, first.round
                )
                self.models.append(model)
                self.ledger = {}
            return ml_pb2.Ack(success=True, position=42)


def model_id(version):
    return version.to_bytes(32, "little")


def fail(code, message="", reason=types_pb2.REASON_UNSPECIFIED):
    """Returns a fault that ends the call with this status."""

    def raise_it(_workerd, context):
        refuse(context, code, reason, message)

    return raise_it
