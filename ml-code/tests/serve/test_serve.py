"""Parts of `raftgrid.serve`. bins/controld/tests/controld/python_calls.rs tests it with a
cluster."""

import itertools
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, List

import pytest

import raftgrid
from raftgrid import serve
from raftgrid._common.limits import SESSION_BYTES_MAX
from raftgrid._generated import task_pb2, types_pb2
from raftgrid._generated.wire_limits import REASON_BYTES_MAX, SESSION_CALLS_MAX
from raftgrid.serve._call import Call, one_line
from raftgrid.serve._node import Usage

SRC = str(Path(raftgrid.__file__).parents[1])


class Mute(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no words")


def mute(_data: Any) -> None:
    raise Mute


def server_in(folder, **functions):
    options = serve._parser().parse_args(
        ["--endpoints", "127.0.0.1:1", "--dir", str(folder), "--node-id", "n"]
    )
    return serve.Server(options, functions)


@pytest.fixture
def server(tmp_path):
    server = server_in(
        tmp_path, double=lambda data: 2 * data, mute=mute, long=lambda _: "x" * 140_000
    )
    server.clock = itertools.count(100.0, 0.001)
    server.now = lambda: next(server.clock)
    return server


def ran(server: serve.Server, task_type: str, data: bytes, asked_at: float = 100.0) -> List[Any]:
    call = Call(
        server,
        types_pb2.Task(task_id="t", lease_epoch=7, task_type=task_type, task_data=data),
        asked_at,
    )
    server._tasks[call.id] = call
    call.run(server._functions[task_type])
    return list(server._reports.values())


def test_a_result_is_json(server):
    (report,) = ran(server, "double", b"21")
    assert (report.final_status, report.result_data, report.lease_epoch) == (
        types_pb2.COMPLETED,
        "42",
        7,
    )


@pytest.mark.parametrize(
    "task_type, data, reason",
    [
        ("double", b"{", "task_data is not JSON"),
        ("double", b"[" * 100_000, "task_data is not JSON"),
        ("double", b"{}", "TypeError"),
        ("mute", b"", "Mute"),
        ("long", b"", "the result has 140002 bytes, the limit is 131072"),
    ],
)
def test_an_error_fails_the_task_and_not_the_server(server, task_type, data, reason):
    (report,) = ran(server, task_type, data)
    assert report.final_status == types_pb2.FAILED and reason in report.reason


def test_a_call_does_not_start_if_its_lease_may_be_over(server):
    assert ran(server, "double", b"1", asked_at=100.0 - server.fence_after_s) == []
    assert server._tasks == {}


def test_batches_have_a_limited_size(server):
    for number in range(SESSION_CALLS_MAX + 100):
        server._unsent.append(
            task_pb2.SessionCall(start=task_pb2.StartTaskRequest(task_id=f"t{number}"))
        )
    big = task_pb2.ReportTaskResultRequest(result_data="x" * 60_000)
    server._unsent += [task_pb2.SessionCall(report=big) for _ in range(100)]
    server._flush()
    batches = [server._outgoing.get_nowait() for _ in range(server._outgoing.qsize())]
    assert sum(len(batch.calls) for batch in batches) == SESSION_CALLS_MAX + 200
    assert all(
        len(batch.calls) <= SESSION_CALLS_MAX and batch.ByteSize() < 2 * SESSION_BYTES_MAX
        for batch in batches
    )


def test_a_call_is_not_fenced_before_its_first_heartbeat(server):
    call = Call(
        server, types_pb2.Task(task_id="t", lease_epoch=7, task_type="double", task_data=b"1"), 0.0
    )
    server._tasks[call.id] = call
    call.check(1_000.0, server.fence_after_s)
    assert not call.is_over
    call.is_confirmed = True
    call.check(1_000.0, server.fence_after_s)
    assert call.is_over and server._tasks == {}


def test_the_timer_is_set_only_for_unfinished_calls(server):
    call = Call(
        server,
        types_pb2.Task(task_id="t", lease_epoch=7, task_type="double", task_data=b"1"),
        100.0,
    )
    call.is_confirmed = True
    server._tasks[call.id] = call
    server._check(100.0)
    assert server._is_timer_set
    call.run(server._functions["double"])
    # The call is over, although its report is not acknowledged yet.
    server._check(1_000.0)
    assert not server._is_timer_set and list(server._tasks) == [call.id]


@pytest.mark.processes
def test_it_needs_neither_numpy_nor_safetensors():
    code = (
        "import sys\n"
        "for name in ('numpy', 'safetensors', 'google_crc32c'):\n"
        "    sys.modules[name] = None\n"
        "import raftgrid.kv, raftgrid.serve\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True, env={**os.environ, "PYTHONPATH": SRC})


def test_a_reason_is_one_line_with_a_limited_length():
    assert one_line("\n  first\x07 line \nsecond") == "first  line"
    assert len(one_line("é" * 5_000).encode()) == REASON_BYTES_MAX


@pytest.mark.parametrize(
    "words",
    [
        ["--endpoints", "nowhere", "--dir", "d"],
        ["--dir", "d", "--label", "zone"],
        ["--endpoints", "a:1"],
    ],
)
def test_wrong_options_end_the_program(words):
    with pytest.raises(SystemExit) as caught:
        serve.main([*words, "--function", "f=json:dumps"])
    assert caught.value.code == 2


def test_other_users_cannot_read_its_folder(tmp_path):
    before = os.umask(0o022)
    try:
        server_in(tmp_path / "new")
    finally:
        os.umask(before)
    assert (tmp_path / "new").stat().st_mode & 0o077 == 0


def test_usage_is_between_0_and_1():
    cpu, memory = Usage().measure()
    assert 0.0 <= cpu <= 1.0 and 0.0 < memory < 1.0


def test_a_directory_belongs_to_one_worker(tmp_path):
    first = server_in(tmp_path)
    with pytest.raises(SystemExit, match="another worker uses"):
        server_in(tmp_path)
    del first


@pytest.mark.parametrize("before, after", [(0o755, 0o700), (0o1777, 0o1777)])
def test_an_existing_folder_becomes_private_unless_all_users_share_it(tmp_path, before, after):
    tmp_path.chmod(before)
    server_in(tmp_path)
    assert tmp_path.stat().st_mode & 0o7777 == after


def test_it_starts_in_a_folder_of_another_user(tmp_path, monkeypatch, caplog):
    def refuse(*_):
        raise PermissionError("not the owner")

    tmp_path.chmod(0o777)
    monkeypatch.setattr(Path, "chmod", refuse)
    server_in(tmp_path)
    assert "failed to make the directory private" in caplog.text


@pytest.mark.processes
def test_a_second_worker_with_the_same_name_ends_the_first(cluster, spawn, tmp_path):
    running = cluster(workers=0)
    line = [
        "-m",
        "raftgrid.serve",
        "--function",
        "text=json:dumps",
        "--node-id",
        "py",
        "--endpoints",
        running.endpoints(),
    ]
    first = spawn(*line, "--dir", tmp_path / "first")
    running.run("task", "submit", "--type", "text", "--data", "1", "--wait")
    spawn(*line, "--dir", tmp_path / "second")
    assert first.wait() == 1
    running.run("task", "submit", "--type", "text", "--data", "2", "--wait")
