"""Which replica gets a read or a write. Each scripted replica answers with its id as the
revision."""

import threading
import time
from concurrent import futures

import grpc
import pytest
from servicers import add_servicer

from raftgrid._client import control_plane
from raftgrid._common.services import Service
from raftgrid._generated import cluster_pb2, kv_pb2
from raftgrid.kv import Keys

TIMEOUT_S = 60.0


class Replica:
    def __init__(self, node_id, members):
        self.state = cluster_pb2.StateResponse(node_id=node_id, cluster_id="ours")
        self.members = members
        self.hangs = False
        self.unanswered = []
        self.server = grpc.server(futures.ThreadPoolExecutor(max_workers=8))
        add_servicer(self.server, Service(kv_pb2, "KvService"), self)
        add_servicer(self.server, Service(cluster_pb2, "ClusterService"), self)
        members.append(f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}")
        self.server.start()

    def Add(self, request, context):
        return kv_pb2.AddResponse(revision=self.state.node_id)

    def Get(self, request, context):
        ended = threading.Event()
        if self.hangs and context.add_callback(ended.set):
            self.unanswered.append(request.key)
            ended.wait()
        return kv_pb2.GetResponse(found=True, revision=self.state.node_id)

    def State(self, request, context):
        return self.state

    def Members(self, request, context):
        return cluster_pb2.MembersResponse(
            members=[{"client_address": address} for address in self.members]
        )


@pytest.fixture
def replicas():
    members = []
    found = {node_id: Replica(node_id, members) for node_id in (1, 2, 3)}
    yield found
    for replica in found.values():
        replica.server.stop(None)


@pytest.fixture
def keys(replicas, monkeypatch):
    """At first, its client knows only replica 1."""
    monkeypatch.setattr(control_plane, "PROBE_INTERVAL_S", 0.01)
    return Keys(control_plane.Client(replicas[1].members[:1]), timeout_s=TIMEOUT_S)


def readers(keys):
    return {keys.get("k").revision for _ in range(6)}


def wait_until(holds):
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_reads_go_to_all_members_and_also_to_a_new_one(replicas, keys):
    third = replicas[1].members.pop()
    wait_until(lambda: readers(keys) == {1, 2})
    replicas[1].members.append(third)
    wait_until(lambda: readers(keys) == {1, 2, 3})


def test_writes_follow_the_leader(replicas, keys):
    for leader in (3, 2):
        replicas[leader].state.role = "leader"
        wait_until(lambda leader=leader: keys.put("k", b"v") == leader)
        replicas[leader].state.role = "follower"


def test_a_replica_that_hangs_gets_only_probes_until_it_answers_again(replicas, keys):
    wait_until(lambda: readers(keys) == {1, 2, 3})
    replicas[2].hangs = True
    wait_until(lambda: readers(keys) and len(replicas[2].unanswered) >= 6)
    # A probe that succeeded just before the hang can admit the replica once more.
    assert replicas[2].unanswered.count("k") <= 2
    replicas[2].hangs = False
    wait_until(lambda: readers(keys) == {1, 2, 3})


def test_an_address_that_leads_to_another_cluster_is_not_used(replicas, keys):
    replicas[2].state.cluster_id = "other"
    replicas[2].state.role = "leader"
    wait_until(lambda: readers(keys) == {1, 3})
    assert keys.put("k", b"v") != 2
