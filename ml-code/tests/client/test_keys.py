"""Replicated keys, and torchrun's rendezvous, with replicas that fail."""

import datetime
import json
import random
import threading
import uuid

import pytest
import torch_stand_in
from fake_keys import Replica, Table

from raftgrid import LeaseLost
from raftgrid._client.access_file import parse_endpoints
from raftgrid._client.control_plane import Client, request_id
from raftgrid._common.services import Service
from raftgrid._generated import kv_pb2
from raftgrid._generated.wire_limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX, MESSAGE_BYTES_MAX
from raftgrid.errors import Unavailable
from raftgrid.kv import Keys, WriteRefused

with torch_stand_in.in_place():
    from torch.distributed.elastic.rendezvous import RendezvousParameters

    from raftgrid import torchrun


@pytest.fixture
def replicas():
    table = Table()
    found = [Replica(table) for _ in range(3)]
    yield found
    for replica in found:
        replica.server.stop(None)


def keys_of(replicas, **more):
    return Keys(Client([replica.address for replica in replicas]), timeout_s=5.0, **more)


def backend_of(replicas):
    return torchrun.RaftgridRendezvousBackend(keys_of(replicas), "run")


def test_request_ids_are_uuids_with_the_current_time():
    made = [uuid.UUID(request_id()) for _ in range(100)]
    assert all(one.version == 7 and one.variant == uuid.RFC_4122 for one in made)
    assert len(set(made)) == 100
    now_ms = datetime.datetime.now(datetime.UTC).timestamp() * 1000
    assert all(abs((one.int >> 80) - now_ms) < 60_000 for one in made)


@pytest.mark.parametrize("text", ["", "host", "host:", ":1", "host:port", "a:1,b"])
def test_invalid_endpoints_are_refused(text):
    with pytest.raises(ValueError, match="endpoint"):
        parse_endpoints(text)


def test_a_key_is_set_only_if_it_has_the_expected_revision(replicas):
    keys = keys_of(replicas)
    swapped, first = keys.compare_and_set("k", b"one", 0)
    assert swapped and first.data == b"one"
    assert keys.compare_and_set("k", b"two", 0) == (False, first)
    swapped, second = keys.compare_and_set("k", b"two", first.revision)
    assert swapped and second.revision > first.revision and keys.get("k") == second
    assert keys.delete("k") and not keys.delete("k") and keys.get("k") is None


def test_a_value_that_fits_no_call_is_refused_and_not_retried(replicas):
    with pytest.raises(WriteRefused, match=f"a call may have {MESSAGE_BYTES_MAX}"):
        keys_of(replicas).put("k", bytes(MESSAGE_BYTES_MAX))


def test_a_write_that_is_retried_at_another_replica_happens_once(replicas):
    keys = keys_of(replicas)
    replicas[0].is_down = True
    replicas[1].lost_answers = 1
    swapped, value = keys.compare_and_set("k", b"one", 0)
    assert swapped and value.revision == 1, "the second attempt got the answer of the first"
    replicas[1].server.stop(None).wait()
    assert keys.get("k").data == b"one"


def test_the_next_attempt_goes_to_the_leader_that_a_replica_names(replicas):
    for replica in replicas[:2]:
        replica.is_down = True
        replica.leader = replicas[2].address
    client = Client([replica.address for replica in replicas[:2]])
    keys = Keys(client, timeout_s=5.0)
    keys.put("k", b"v")
    assert client.preferred == replicas[2].address


def test_a_call_times_out_without_replicas(replicas):
    for replica in replicas:
        replica.is_down = True
    keys = Keys(Client([replica.address for replica in replicas]), timeout_s=0.3)
    with pytest.raises(Unavailable, match="no replica at"):
        keys.get("k")


def test_a_task_can_write_keys_only_with_its_lease(replicas, monkeypatch):
    monkeypatch.setenv("RAFTGRID_TASK", "t")
    monkeypatch.setenv("RAFTGRID_LEASE_EPOCH", "7")
    monkeypatch.setenv("RAFTGRID_JOB", "j")
    keys = Keys.for_task(Client([replicas[0].address]), 5.0)
    keys.put("k", b"v")
    assert replicas[0].table.writers == [("t", 7, "j")]
    replicas[0].table.stale_epochs.add(7)
    with pytest.raises(LeaseLost, match="not open"):
        keys.put("k", b"w")
    assert keys.get("k").data == b"v"


def test_wait_returns_when_the_key_is_set(replicas):
    keys = keys_of(replicas)
    assert keys.wait("k", 0.0) is None
    timer = threading.Timer(0.1, lambda: keys.put("k", b"v"))
    timer.start()
    assert keys.wait("k", 10.0).data == b"v"


def test_the_state_is_set_only_with_the_current_token(replicas):
    one = backend_of(replicas)
    other = backend_of(replicas)
    assert one.name == "raftgrid" and one.get_state() is None
    state, token, went_in = one.set_state(b"a")
    assert (state, went_in) == (b"a", True)
    # Another node, which doesn't know the state yet, gets it.
    assert other.set_state(b"b") == (b"a", token, False)
    assert other.get_state() == (b"a", token)
    _, second, went_in = other.set_state(b"b", token)
    assert went_in and second != token
    assert one.set_state(b"c", token) == (b"b", second, False), "the token is old"
    assert one.set_state(b"c", b"a token of another backend") == (b"b", second, False)
    with pytest.raises(Exception, match="the limit is 3145728"):
        one.set_state(b"x" * (KV_VALUE_BYTES_MAX + 1), second)


def test_an_equal_state_of_another_node_is_not_a_success(replicas):
    one = backend_of(replicas)
    other = backend_of(replicas)
    _, token, _ = one.set_state(b"same")
    assert other.set_state(b"same", token)[2]
    assert not one.set_state(b"same", token)[2]


def test_concurrent_changes_are_not_lost(replicas):
    def work(name):
        backend = backend_of(replicas)
        for number in range(10):
            while True:
                found = backend.get_state()
                entries = json.loads(found[0]) if found else []
                if backend.set_state(
                    json.dumps(entries + [f"{name}{number}"]).encode(), found and found[1]
                )[2]:
                    break

    replicas[2].lost_answers = 5
    threads = [threading.Thread(target=work, args=(name,)) for name in "abcd"]
    [thread.start() for thread in threads]
    replicas[0].is_down = True
    [thread.join() for thread in threads]
    entries = json.loads(backend_of(replicas).get_state()[0])
    assert sorted(entries) == sorted(f"{name}{number}" for name in "abcd" for number in range(10))


def test_an_unavailable_cluster_is_a_connection_error(replicas):
    for replica in replicas:
        replica.is_down = True
    backend = torchrun.RaftgridRendezvousBackend(
        Keys(Client([replicas[0].address]), timeout_s=0.2), "run"
    )
    with pytest.raises(Exception) as caught:
        backend.get_state()
    assert type(caught.value).__name__ == "RendezvousConnectionError"


def test_the_store_adds_compares_and_waits(replicas):
    store = torchrun.RaftgridStore(keys_of(replicas), "run", datetime.timedelta(seconds=5))
    assert [store.add("n", 2), store.add("n", 3), store.add("n", 0)] == [2, 5, 5]
    assert store.compare_set("c", "", "first") == b"first"
    assert store.compare_set("c", "", "second") == b"first"
    assert store.compare_set("c", "first", "second") == b"second"
    assert store.compare_set("none", "x", "y") == b"x"
    assert not store.check(["c", "later"])
    threading.Timer(0.1, lambda: store.set("later", b"\x00\xff")).start()
    store.wait(["c", "later"])
    assert store.get("later") == b"\x00\xff" and store.check(["c", "later"])
    assert store.delete_key("later") and not store.delete_key("later")
    with pytest.raises(LookupError):
        store.wait(["never"], datetime.timedelta(seconds=0.1))
    store.set("x" * KV_KEY_BYTES_MAX, b"long")
    assert store.get("x" * KV_KEY_BYTES_MAX) == b"long"
    assert all(len(key) <= KV_KEY_BYTES_MAX for key in replicas[0].table.rows)


def test_all_keys_get_the_prefix_of_the_group(replicas, monkeypatch):
    monkeypatch.setenv("RAFTGRID_KEY_PREFIX", "groups/vision/")
    keys = keys_of(replicas)
    rows = replicas[0].table.rows
    keys.put("a", b"1")
    keys.compare_and_set("b", b"2", 0)
    assert keys.get("a").data == b"1" and keys.delete("a")
    backend_of(replicas).set_state(b"s")
    assert sorted(rows) == ["groups/vision/b", "groups/vision/torchrun/run/state"]
    # This key fits only without the prefix.
    torchrun.RaftgridStore(keys, "run").set(
        "x" * (KV_KEY_BYTES_MAX - len("torchrun/run/store/")), b"long"
    )
    assert all(key.startswith("groups/vision/") and len(key) <= KV_KEY_BYTES_MAX for key in rows)


def test_the_entry_point_returns_a_factory_of_handlers(replicas):
    params = RendezvousParameters(
        "raftgrid",
        ",".join(replica.address for replica in replicas),
        "run",
        1,
        2,
        local_addr="127.0.0.1",
    )
    assert torchrun.handler()(params) is not None
    with pytest.raises(ValueError, match="endpoint"):
        torchrun.handler()(RendezvousParameters("raftgrid", "", "run", 1, 2))


def test_a_retry_does_not_change_the_random_numbers_of_the_script():
    before = random.getstate()
    with pytest.raises(Unavailable):
        Client(["127.0.0.1:1"]).call(
            Service(kv_pb2, "KvService"), "Get", kv_pb2.GetRequest(), timeout_s=0.5
        )
    assert random.getstate() == before
