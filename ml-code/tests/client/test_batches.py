"""Threads that share a client. Their calls go in batches, and mean the same as single calls."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from dev_cluster import wait_until

from raftgrid._client.batcher import Batcher
from raftgrid._client.control_plane import Client
from raftgrid._common.limits import BATCHES_RUNNING_MAX
from raftgrid._generated.wire_limits import SESSION_VALUE_BYTES_MAX
from raftgrid.kv import Keys, WriteRefused

FOREVER_S = 900


def test_waiting_calls_share_a_batch_and_those_without_a_response_go_alone():
    batcher = Batcher()
    answered = threading.Event()
    batches = []

    def together(requests):
        batches.append(sorted(requests))
        return [None if request % 2 else -request for request in requests]

    def call(request, alone=lambda: "alone", timeout_s=FOREVER_S):
        return batcher.call(request, alone, together, timeout_s)

    with ThreadPoolExecutor(BATCHES_RUNNING_MAX + 4) as pool:
        for _ in range(BATCHES_RUNNING_MAX):
            pool.submit(call, 0, answered.wait)
        wait_until(lambda: batcher._running == BATCHES_RUNNING_MAX)
        assert call(8, timeout_s=0) == "alone"
        responses = pool.map(call, [1, 2, 3, 4])
        wait_until(lambda: len(batcher._waiting) == 4)
        answered.set()
        assert list(responses) == ["alone", -2, "alone", -4]
    assert (batches, batcher._running) == ([[1, 2, 3, 4]], 0)


@pytest.mark.processes
def test_concurrent_calls_get_their_own_answers_and_count_once_while_the_leader_is_killed(
    cluster, monkeypatch
):
    grid = cluster(workers=0)
    client = Client(grid.endpoints().split(","))
    leader = grid.leader()
    batched = set()
    keys = Keys(client)
    large = bytes(SESSION_VALUE_BYTES_MAX + 1)
    send = client._send_batch

    def send_and_note(endpoint, field, *rest):
        responses = send(endpoint, field, *rest)
        batched.update(field for response in responses if response is not None)
        return responses

    monkeypatch.setattr(client, "_send_batch", send_and_note)
    first = keys.put("large", large)

    def caller(number):
        for put in range(40):
            if (number, put) == (0, 10):
                grid.run("dev", "kill", leader)
            value = f"{number} {put}".encode()
            revision = keys.put(f"key-{number}", value)
            assert keys.get(f"key-{number}") == (value, revision)
            yield revision
        assert keys.get("large") == (large, first)
        with pytest.raises(WriteRefused, match="must not be empty"):
            keys.put("", b"")

    with ThreadPoolExecutor(64) as pool:
        revisions = [
            it for own in pool.map(lambda number: list(caller(number)), range(64)) for it in own
        ]
    assert sorted(revisions) == list(range(first + 1, first + 1 + 64 * 40))
    assert batched == {"put", "get"}
