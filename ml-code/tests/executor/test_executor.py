"""`raftgrid.Executor` with real processes."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from pathlib import Path

import cloudpickle
import numpy as np
import pytest
from dev_cluster import wait_until

import raftgrid

pytestmark = pytest.mark.processes
# The workers can't import this file.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


def gridctl(*words):
    return json.loads(subprocess.check_output(["gridctl", "-o", "json", *words]))


def hold(gate, number=None):
    """Notes its start in the file GATE.log, and returns when the file GATE exists."""
    with open(f"{gate}.log", "a") as log:
        print(number, file=log)
    while not os.path.exists(gate):
        time.sleep(0.01)
    return number


def starts(gate):
    log = Path(f"{gate}.log")
    return Counter(log.read_text().split() if log.exists() else [])


class Unloadable(Exception):
    def __init__(self, first, second):
        super().__init__(f"{first} and {second}")


def test_closures_large_arguments_and_exceptions(local):
    def divide(number):
        return 1 / number

    def throw():
        raise Unloadable(1, 2)

    def double_in_place(array):
        array *= 2
        return array

    offset = 7
    large = np.arange(2_000_000)
    with raftgrid.Executor() as executor, ThreadPoolExecutor(4) as callers:
        lists = callers.map(
            lambda n: list(executor.map(lambda x: x + offset + n, range(2000))), range(4)
        )
        assert list(lists) == [list(range(7 + n, 2007 + n)) for n in range(4)]
        assert len(set(executor.map(lambda _: os.getpid(), range(200)))) < 20
        for doubled in executor.map(double_in_place, [large] * 6):
            assert np.array_equal(doubled, 2 * large)
        wait_until(lambda: not executor._blobs.names())
        assert sum(map(len, executor.map(bytes, [50_000] * 100))) == 5_000_000
        error = executor.submit(divide, 0).exception()
        assert isinstance(error, ZeroDivisionError) and "in divide" in str(error.__cause__)
        with pytest.raises(raftgrid.RemoteError, match="Unloadable: 1 and 2"):
            executor.submit(throw).result()
        with pytest.raises(raftgrid.NotPicklable, match="lock.*try"):
            executor.submit(print, threading.Lock())
        with pytest.raises(raftgrid.NotPicklable, match="result.*lock"):
            executor.submit(threading.Lock).result()
        crash = executor.submit(os._exit, 3)
        fine = executor.submit(abs, -1)
        with pytest.raises(raftgrid.WorkerFailed, match="3 times, last with exit code 3"):
            crash.result()
        assert fine.result() == 1
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, 1)
    assert not re.search("/(calls|outcomes|output)/", json.dumps(gridctl("kv", "ls", "executors/")))
    assert "executors/" not in json.dumps(
        [it for it in gridctl("artifact", "ls") if it["state"] == "committed"]
    )


def test_each_call_has_its_resources_and_its_folder(local):
    Path("answer.txt").write_text("42")
    with raftgrid.Executor() as executor:
        assert (
            executor.options(cpus=1, env={"A": "b"}).submit(lambda: os.environ["A"]).result() == "b"
        )
        assert executor.submit(lambda: os.environ.get("A")).result() is None
        with pytest.raises(raftgrid.WorkerFailed, match="unknown field `gpu`"):
            executor.options(gpu=1).submit(abs, 1).result()
        greedy = executor.options(memory_limit="200MiB", max_retries=1)
        with pytest.raises(raftgrid.WorkerFailed, match="memory"):
            greedy.submit(lambda: (b"x" * (600 << 20), time.sleep(600))).result()
        assert greedy.submit(abs, -1).result() == 1
        never = executor.options(gpus=8).submit(abs, 1)
        executor.flush()
        assert never.cancel()
    with raftgrid.Executor(folder=".") as executor:
        assert executor.submit(Path("answer.txt").read_text).result() == "42"
    wait_until(lambda: all(job.has_ended for job in local.jobs()))


def test_no_call_waits_behind_a_long_one_and_a_cancelled_one_never_runs(local, tmp_path):
    gate = tmp_path / "gate"
    with raftgrid.Executor(max_workers=2) as executor:
        short = [executor.submit(abs, number) for number in range(3000)]
        first = executor.submit(hold, gate, 0)
        short += [executor.submit(abs, number) for number in range(3000)]
        wait(short)
        second, *rest = (executor.submit(hold, gate, number) for number in range(1, 6))
        wait_until(lambda: first.running() and second.running() and len(starts(gate)) == 2)
        assert not first.cancel()
        # A runner has them for a moment, and returns them because its call is long.
        wait_until(lambda: rest[0].cancel() and rest[2].cancel())
        wait([rest[0], rest[2]])
        gate.touch()
    assert starts(gate) == Counter("0135")


def test_kills_lose_no_call_and_repeat_no_finished_one(local, tmp_path):
    gate = tmp_path / "gate"
    log = tmp_path / "open"
    log.touch()
    with raftgrid.Executor() as executor:
        early = [executor.submit(hold, log, number) for number in range(500)]
        wait(early)
        held = [executor.submit(hold, gate, number) for number in range(4)]
        late = [executor.submit(hold, log, number) for number in range(500, 1000)]
        wait_until(lambda: len(starts(gate)) == 4)
        local.kill("worker-1")
        local.kill("leader")
        gate.touch()
        assert sorted(it.result() for it in as_completed(early + held + late)) == sorted(
            [*range(1000), *range(4)]
        )
    counts = starts(log)
    assert [counts[str(number)] for number in range(500)] == [1] * 500 and sum(
        starts(gate).values()
    ) > 4


SCRIPT = """
import dataclasses, os, sys, time, raftgrid

@dataclasses.dataclass
class Square:
    value: int

def square(number, tags):
    with open(gate + ".log", "a") as log:
        print(number, file=log)
    while number >= 10 and not os.path.exists(gate):
        time.sleep(0.01)
    return Square(number * number)

gate = sys.argv[1]
with raftgrid.Executor("squares") as executor:
    futures = [executor.submit(square, number, {"a", "b", "c"}) for number in [0, *range(20)]]
    executor.flush()
    print("flushed", flush=True)
    squares = [Square(number * number) for number in [0, *range(20)]]
    assert [it.result() for it in futures] == squares
"""


def test_a_killed_script_attaches_again(local, spawn, tmp_path):
    gate = tmp_path / "gate"
    first = spawn("-c", SCRIPT, gate, stdout=subprocess.PIPE)
    assert first.stdout.readline() == b"flushed\n"
    wait_until(lambda: "10" in starts(gate))
    first.send_signal(signal.SIGKILL)
    second = spawn("-c", SCRIPT, gate, stdout=subprocess.PIPE)
    assert second.stdout.readline() == b"flushed\n"
    second.send_signal(signal.SIGKILL)
    gate.touch()
    wait_until(lambda: len(starts(gate)) == 20)  # without a caller
    assert spawn("-c", SCRIPT, gate).wait() == 0
    assert starts(gate) == Counter(map(str, [0, *range(20)]))
    executor = raftgrid.Executor("squares")
    assert len(executor.futures()) == 21
    executor.delete()
    assert gridctl("kv", "ls", "executors/") == []


def test_a_call_never_gets_the_stored_result_of_another_one(local):
    for rate in "12":
        with raftgrid.Executor("rates") as executor:
            assert executor.options(env={"RATE": rate}).submit(os.getenv, "RATE").result() == rate
    with (
        raftgrid.Executor("rates") as executor,
        pytest.raises(ValueError, match="a key for each call"),
    ):
        executor.options(key="all").options(cpus=0).map(abs, [1, 2])
    settings = Path("settings.yaml")
    settings.write_text("old")
    with raftgrid.Executor("rates", folder=".") as executor:
        settings.write_text("newer")
        assert executor.submit(settings.read_text).result() == "newer"
        settings.write_text("newest")
        assert executor.submit(settings.read_text).result() == "newest"
        Path("added.txt").write_text("added")
        assert executor.submit(Path("added.txt").read_text).result() == "added"


def test_it_warns_of_open_calls_that_the_script_no_longer_makes(local, tmp_path, caplog):
    with pytest.raises(KeyboardInterrupt), raftgrid.Executor("old") as executor:
        executor.submit(hold, tmp_path / "gate")
        raise KeyboardInterrupt
    with raftgrid.Executor("old") as executor:
        assert executor.submit(abs, -1).result() == 1
    assert "1 open calls of an earlier run" in caplog.text


def test_another_python_and_a_cluster_that_is_down_lose_no_result(local, tmp_path, monkeypatch):
    gate = tmp_path / "gate"
    client = raftgrid.Client(timeout_s=10)
    with raftgrid.Executor("kept") as executor:
        first = executor.options(key="first").submit(time.time_ns).result()
    with monkeypatch.context() as patch:
        patch.setattr("raftgrid.executor._executor.python_version", lambda: "cpython 3.2")
        with raftgrid.Executor("kept") as executor:
            assert executor.options(key="first").submit(time.time_ns).result() == first
            with pytest.raises(
                raftgrid.WorkerFailed,
                match=r"the worker has cpython 3\.\d+, and the script has .*try",
            ):
                executor.submit(hold, gate, 2).result()
    with raftgrid.Executor("kept", client=client) as executor:
        second = executor.submit(hold, gate, 2)
        wait_until(lambda: starts(gate) or second.done())
        for replica in ("controld-1", "controld-2"):
            local.kill(replica)
        with pytest.raises(raftgrid.Unavailable, match="the stored results stay"):
            second.result()
    gate.touch()
    for replica in ("controld-1", "controld-2"):
        local.restart(replica)
    with raftgrid.Executor("kept") as executor:
        assert (
            executor.submit(hold, gate, 2).result() == 2
            and executor.futures()["first"].result() == first
        )


def test_a_member_of_a_group_uses_its_own_keys(local, tmp_path):
    subprocess.run(
        [
            "gridctl",
            "user",
            "add",
            "ada",
            "--group=lab",
            "--role=submitter",
            "--out",
            tmp_path / "ada.json",
        ],
        check=True,
    )
    with raftgrid.Executor("mine", client=raftgrid.Client(tmp_path / "ada.json")) as executor:
        assert executor.submit(np.sum, np.ones(100_000)).result() == 100_000
    assert gridctl("kv", "ls", "groups/lab/executors/mine/") and not gridctl(
        "kv", "ls", "executors/"
    )


def test_a_new_run_repeats_failed_calls_and_counts_the_stored_results(local, tmp_path, caplog):
    file = tmp_path / "late"

    def run_script():
        with raftgrid.Executor("again") as executor:
            return executor.submit(time.time_ns), executor.submit(file.read_text)

    first_time, failed = run_script()
    assert isinstance(failed.exception(), FileNotFoundError)
    assert caplog.messages == []
    file.write_text("here")
    assert [future.result() for future in run_script()] == [first_time.result(), "here"]
    [line] = caplog.messages
    assert line.startswith("1 result comes from the store of executor 'again'")
