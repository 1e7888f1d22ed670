"""Replicas with a KvService over gRPC. They share one table of keys, and each can be stopped."""

import threading
from concurrent import futures

import fake_artifacts
import grpc
from refusals import refuse
from servicers import add_servicer

from raftgrid._common.services import Service
from raftgrid._generated import artifact_pb2, kv_pb2, types_pb2


class Table:
    """The keys, and the answers to earlier requests, which aren't executed again."""

    def __init__(self):
        self.lock = threading.Condition()
        self.rows = {}
        self.position = 0
        self.answers = {}
        self.stale_epochs = set()
        self.ended_jobs = set()
        self.writers = []


class _Service:
    def __init__(self, replica):
        self.replica = replica

    def _write(self, request, context, change):
        self.replica.check(context)
        table = self.replica.table
        with table.lock:
            if request.lease_epoch in table.stale_epochs:
                refuse(
                    context,
                    grpc.StatusCode.FAILED_PRECONDITION,
                    types_pb2.REASON_STALE_LEASE,
                    "not open",
                )
            if getattr(request, "job_id", "") in table.ended_jobs:
                refuse(
                    context,
                    grpc.StatusCode.FAILED_PRECONDITION,
                    types_pb2.REASON_UNSPECIFIED,
                    "the job is over",
                )
            table.writers.append(
                (request.task_id, request.lease_epoch, getattr(request, "job_id", ""))
            )
            assert request.request_id
            if request.request_id not in table.answers:
                table.position += 1
                table.answers[request.request_id] = change(table)
                table.lock.notify_all()
            answer = table.answers[request.request_id]
        self.replica.lose_answer(context)
        return answer

    def Add(self, request, context):
        def change(table):
            table.rows[request.key] = (request.data, table.position)
            return kv_pb2.AddResponse(revision=table.position)

        return self._write(request, context, change)

    def CompareAndSet(self, request, context):
        def change(table):
            data, revision = table.rows.get(request.key, (b"", 0))
            if revision != request.expected:
                return kv_pb2.CompareAndSetResponse(
                    found=revision != 0, data=data, revision=revision
                )
            table.rows[request.key] = (request.data, table.position)
            return kv_pb2.CompareAndSetResponse(
                swapped=True, found=True, data=request.data, revision=table.position
            )

        return self._write(request, context, change)

    def Delete(self, request, context):
        def change(table):
            return kv_pb2.DeleteResponse(deleted=table.rows.pop(request.key, None) is not None)

        return self._write(request, context, change)

    def Get(self, request, context):
        self.replica.check(context)
        with self.replica.table.lock:
            data, revision = self.replica.table.rows.get(request.key, (b"", 0))
        return kv_pb2.GetResponse(found=revision != 0, data=data, revision=revision)

    def Watch(self, request, context):
        self.replica.check(context)
        table = self.replica.table
        with table.lock:
            table.lock.wait_for(lambda: request.key in table.rows, timeout=request.timeout_seconds)
            if request.key in table.rows:
                data, revision = table.rows[request.key]
                yield kv_pb2.WatchResponse(data=data, revision=revision)


class Replica:
    """One replica.

    If `is_down`, it answers UNAVAILABLE and names `leader`. `lost_answers` is the number of writes
    whose answer it loses.
    """

    def __init__(self, table, store=None):
        self.table = table
        self.is_down = False
        self.leader = ""
        self.lost_answers = 0
        self.server = grpc.server(futures.ThreadPoolExecutor(max_workers=8))
        add_servicer(self.server, Service(kv_pb2, "KvService"), _Service(self))
        if store is not None:
            add_servicer(
                self.server,
                Service(artifact_pb2, "ArtifactService"),
                fake_artifacts.Service(self, store),
            )
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def check(self, context):
        if self.is_down:
            refuse(
                context,
                grpc.StatusCode.UNAVAILABLE,
                types_pb2.REASON_NO_LEADER,
                "try there",
                self.leader,
            )

    def lose_answer(self, context):
        if self.lost_answers > 0:
            self.lost_answers -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "the answer got lost")
