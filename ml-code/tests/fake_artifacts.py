"""An ArtifactService for the replicas of `fake_keys`. It can break and corrupt transfers."""

import hashlib

import google_crc32c
import grpc

from raftgrid._generated import artifact_pb2
from raftgrid._generated.wire_limits import CHUNK_BYTES_MAX


class Store:
    """The artifacts of all replicas."""

    def __init__(self):
        self.by_id = {}
        self.names = {}
        self.kinds = []
        self.puts = 0
        self.cuts = []  # offsets at which a download breaks once
        self.offsets = []  # first offsets of all downloads
        self.damage = 0  # number of downloads with a corrupt chunk
        self.timeouts_s = []  # of all downloads


class Service:
    """The service of one replica."""

    def __init__(self, replica, store):
        self.replica = replica
        self.store = store

    def Put(self, request_iterator, context):
        self.replica.check(context)
        first = None
        data = bytearray()
        for chunk in request_iterator:
            assert (
                len(chunk.data) <= CHUNK_BYTES_MAX
                and chunk.offset == len(data)
                and chunk.crc32c == google_crc32c.value(chunk.data)
            )
            first = first or chunk
            data += chunk.data
        store = self.store
        data = bytes(data)
        assert (
            first.total_bytes == len(data)
            and first.digest == hashlib.sha256(data).digest()
            and first.request_id
        )
        store.puts += 1
        known = store.names.get(first.name) if first.name else None
        if known and store.by_id[known] != data:
            context.abort(
                grpc.StatusCode.ALREADY_EXISTS,
                f"the name {first.name} belongs to an artifact with other content",
            )
        if not known:
            known = str(100 + len(store.kinds))
            store.by_id[known] = data
            store.kinds.append(first.kind)
            if first.name:
                store.names[first.name] = known
        self.replica.lose_answer(context)
        return artifact_pb2.PutArtifactResponse(artifact_id=known, digest=first.digest)

    def Delete(self, request, context):
        self.replica.check(context)
        assert request.request_id
        if request.artifact not in self.store.by_id:
            context.abort(grpc.StatusCode.NOT_FOUND, f"no artifact {request.artifact}")
        del self.store.by_id[request.artifact]
        self.store.names = {
            name: known for name, known in self.store.names.items() if known != request.artifact
        }
        self.replica.lose_answer(context)
        return artifact_pb2.DeleteArtifactResponse(artifact_id=request.artifact)

    def Stat(self, request, context):
        self.replica.check(context)
        data = self.store.by_id.get(self.store.names.get(request.artifact, request.artifact))
        if data is None:
            return artifact_pb2.StatArtifactResponse()
        info = {"digest": hashlib.sha256(data).digest(), "total_bytes": len(data)}
        return artifact_pb2.StatArtifactResponse(found=True, artifact=info)

    def Get(self, request, context):
        self.replica.check(context)
        store = self.store
        known = store.names.get(request.artifact, request.artifact)
        if known not in store.by_id:
            context.abort(grpc.StatusCode.NOT_FOUND, f"no artifact {request.artifact}")
        data = store.by_id[known]
        store.offsets.append(request.offset)
        store.timeouts_s.append(context.time_remaining())
        for offset in range(request.offset, max(1, len(data)), CHUNK_BYTES_MAX):
            if store.cuts and offset >= store.cuts[0]:
                store.cuts.pop(0)
                context.abort(grpc.StatusCode.UNAVAILABLE, "moved")
            part = data[offset : offset + CHUNK_BYTES_MAX]
            chunk = artifact_pb2.ArtifactChunk(
                data=part, offset=offset, crc32c=google_crc32c.value(part)
            )
            if offset == request.offset:
                chunk.total_bytes = len(data)
                chunk.digest = hashlib.sha256(data).digest()
                chunk.artifact_id = known
            if store.damage:
                store.damage -= 1
                chunk.data = b"\x00" + part[1:] if part[:1] != b"\x00" else b"\x01" + part[1:]
            yield chunk
