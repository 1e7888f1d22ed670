"""`workerd lighthouse` with torchft's real client. RAFTGRID_KILLS sets the number of leader
kills."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from datetime import timedelta
from pathlib import Path

import pytest
from lighthouses import HEARTBEAT_INTERVAL, TIMEOUT, Grid, Job, load_torchft, wait_for

KILLS = int(os.environ.get("RAFTGRID_KILLS", "5"))
EXAMPLE = Path(__file__).parents[2] / "examples/torchft/train.py"

torchft = load_torchft()
pytestmark = pytest.mark.skipif(
    torchft is None, reason="needs torchft 0.2.0, which has builds up to Python 3.13"
)


@pytest.fixture
def grid(cluster):
    started = cluster(workers=0)
    made = Grid(Path(started.command()[0]).parent, started.folder)
    with made.processes:
        yield made


def in_parallel(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def test_no_call_fails_while_leaders_are_killed(grid):
    urls = [grid.endpoint("job", "--min-replicas", 8) for _ in range(8)]
    with Job(urls, allreduce=True) as job:
        job.advance(20)
        for _ in range(KILLS):
            with grid.without_leader():
                job.advance(20)
    job.check()
    numbers = {call.number for call in job.calls["r0"]}
    assert len(numbers) == 1, "a new leader must not make torchft build a new process group"


def test_no_call_fails_while_the_leader_hangs(grid):
    urls = [grid.endpoint("job", "--min-replicas", 2) for _ in range(2)]
    with Job(urls, allreduce=True) as job:
        job.advance(200)
        leaders = wait_for(
            "a leader", lambda: [it for it in grid.status()["nodes"] if it["state"] == "leader"]
        )
        leader = leaders[0]["pid"]
        os.kill(leader, signal.SIGSTOP)
        try:
            job.advance(20)
        finally:
            os.kill(leader, signal.SIGCONT)
        job.advance(20)
    job.check()


def test_no_number_stands_for_two_memberships(grid):
    # Only calls are heartbeats here, so a replica that stops calling leaves.
    url = grid.endpoint("job", "--min-replicas", 2, "--heartbeat-timeout", "1s")
    client = torchft.LighthouseClient(url, TIMEOUT)

    def form(*names):
        quorums = in_parallel(lambda name: client.quorum(name, TIMEOUT), names)
        (number,) = {quorum.quorum_id for quorum in quorums}
        assert {
            tuple(member.replica_id for member in quorum.participants) for quorum in quorums
        } == {names}
        return number

    numbers = [form("a", "b")]
    assert form("a", "b") == numbers[0]
    assert grid.gridctl("kv", "get", "lighthouses/job").split() == ["a", "b"]
    for kill in range(KILLS):
        with grid.without_leader():
            numbers.append(form("a", "cb"[kill % 2]))
    grid.gridctl("kv", "rm", "lighthouses/job")
    with grid.without_leader():
        numbers.append(form("a", "d"))
    assert numbers == sorted(set(numbers))


def test_fifty_jobs_with_equal_replica_ids_stay_apart(grid):
    clients = [
        torchft.LighthouseClient(grid.endpoint(f"job-{job}", "--min-replicas", 2), TIMEOUT)
        for job in range(50)
    ]

    def ask(replica):
        job, name = replica
        quorum = clients[job].quorum(name, TIMEOUT, data={"job": job})
        members = [(member.replica_id, member.data) for member in quorum.participants]
        assert members == [("r0", {"job": job}), ("r1", {"job": job})]

    replicas = [(job, name) for name in ["r0", "r1"] for job in range(len(clients))]
    in_parallel(ask, replicas)
    with grid.without_leader():
        in_parallel(ask, replicas)


def test_managers_keep_their_number_over_a_kill_and_get_a_new_one_after_a_failed_commit(grid):
    managers = [
        torchft.ManagerServer(
            replica_id=f"group-{rank}",
            lighthouse_addr=grid.endpoint("job", "--min-replicas", 2),
            hostname="127.0.0.1",
            bind="127.0.0.1:0",
            store_addr=f"store-{rank}",
            world_size=1,
            heartbeat_interval=HEARTBEAT_INTERVAL,
            connect_timeout=TIMEOUT,
            quorum_retries=0,
        )
        for rank in range(2)
    ]
    clients = [torchft.ManagerClient(manager.address(), TIMEOUT) for manager in managers]

    def form(step, commit_failures=0):
        def ask(client):
            flags = {"checkpoint_metadata": "", "shrink_only": False, "init_sync": True}
            return client._quorum(
                group_rank=0, step=step, timeout=TIMEOUT, commit_failures=commit_failures, **flags
            )

        results = in_parallel(ask, clients)
        assert [(it.replica_rank, it.replica_world_size, it.max_step) for it in results] == [
            (0, 2, step),
            (1, 2, step),
        ]
        (number,) = {result.quorum_id for result in results}
        return number

    first = form(1)
    with grid.without_leader():
        assert form(2) == first
    assert form(3, commit_failures=1) > first
    for manager in managers:
        manager.shutdown()


def test_a_call_without_a_quorum_times_out_and_the_next_one_works(grid):
    client = torchft.LighthouseClient(grid.endpoint("job", "--min-replicas", 2), TIMEOUT)
    for _ in range(200):
        with pytest.raises(TimeoutError):
            client.quorum("alone", timedelta(milliseconds=10))
        client.heartbeat("alone", TIMEOUT)
    with pytest.raises(RuntimeError, match="send less data"):
        client.quorum("large", TIMEOUT, data={"text": "x" * 4096})


def give_up(url):
    client = torchft.LighthouseClient(url, TIMEOUT)
    with pytest.raises(TimeoutError):
        client.quorum("gone", timedelta(seconds=0.5))
    return client


def die(url):
    script = (
        "import signal, sys; from lighthouses import TIMEOUT, load_torchft;"
        "client = load_torchft().LighthouseClient(sys.argv[1], TIMEOUT);"
        "signal.alarm(1); client.quorum('gone', TIMEOUT)"
    )
    assert (
        subprocess.run([sys.executable, "-c", script, url], cwd=Path(__file__).parent).returncode
        == -signal.SIGALRM
    )


@pytest.mark.parametrize("leave", [give_up, die])
def test_a_caller_that_has_left_stops_counting_as_a_member(grid, leave):
    # A quorum would end the request that is left, so each attempt has its own lighthouse.
    for pause in [2, 4, 8, 16, 32]:
        url = grid.endpoint(f"job-{pause}", "--min-replicas", 2, "--heartbeat-timeout", "500ms")
        _open_connection = leave(url)
        time.sleep(pause)
        client = torchft.LighthouseClient(url, TIMEOUT)
        with ThreadPoolExecutor(2) as pool:
            calls = [pool.submit(client.quorum, name, TIMEOUT) for name in ["a", "b"]]
            members = [
                member.replica_id for member in next(as_completed(calls)).result().participants
            ]
            # If "gone" is in the quorum, one of the two calls may still wait.
            grid.processes.close()
        if members == ["a", "b"]:
            return
    pytest.fail("the endpoint still repeats the request of the caller that has left")


def test_the_endpoint_stays_on_loopback_and_returns_the_status_of_its_command(grid):
    def run(*args):
        return subprocess.run(
            [*grid.command, "--name", "job", *args], capture_output=True, text=True
        )

    refused = run("--listen", "0.0.0.0:0", "--", "true")
    assert refused.returncode == 2 and "--insecure" in refused.stderr
    refused = run("--listen", "foo", "--", "true")
    assert refused.returncode == 2 and "expected HOST:PORT" in refused.stderr
    done = run("--", "sh", "-c", "echo $TORCHFT_LIGHTHOUSE; exit 7")
    assert done.returncode == 7 and done.stdout.startswith("http://127.0.0.1:")
    assert re.search(r"tested_torchft\W+0\.2\.0", done.stderr.splitlines()[0]), done.stderr


@pytest.mark.campaign
def test_the_example_trains_through_a_kill_of_the_leader(grid):
    if subprocess.run([sys.executable, "-c", "import torchft"], capture_output=True).returncode:
        pytest.skip(
            "needs torch and all of torchft: pip install torchft==0.2.0 'opentelemetry-sdk==1.39.*'"
        )
    command = [
        *grid.command,
        "--name",
        "example",
        "--min-replicas",
        "2",
        "--",
        sys.executable,
        "-u",
        EXAMPLE,
    ]
    groups = []
    for rank in range(2):
        group = subprocess.Popen(
            [*command, "--group", str(rank), "--steps", "200"], stdout=subprocess.PIPE, text=True
        )
        grid.processes.enter_context(group)
        grid.processes.callback(group.terminate)
        groups.append(group)
    assert groups[0].stdout.readline().startswith("step")
    with grid.without_leader():
        outputs = [group.stdout.read() for group in groups]
    assert [group.wait() for group in groups] == [0, 0]
    ends = {re.search(r"failed steps: (\d+), sha256: (\w+)", output).groups() for output in outputs}
    assert [failed for failed, _ in ends] == ["0"], "both groups have the same model"
