"""Parts of `raftgrid.agent`. bins/controld/tests/controld/python_agent.rs tests it with a
cluster."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftgrid import _attempt, _attempt_log, _node, agent
from raftgrid._crc32c import crc32c
from raftgrid._proto import types_pb2
from raftgrid._wire_limits import REASON_BYTES_MAX

SRC = str(Path(__file__).parent.parent / "src")


@pytest.mark.processes
def test_it_needs_neither_numpy_nor_safetensors():
    code = (
        "import sys\n"
        "for name in ('numpy', 'safetensors', 'google_crc32c'):\n"
        "    sys.modules[name] = None\n"
        "import raftgrid.agent, raftgrid.kv, raftgrid.serve\n"
    )
    subprocess.run([sys.executable, "-c", code], check=True, env={**os.environ, "PYTHONPATH": SRC})


def test_both_checksums_are_equal():
    for data in (b"", b"a", b"123456789", bytes(range(256)) * 33):
        assert _attempt_log.crc32c(data) == crc32c(data)


def test_a_reason_is_one_line_with_a_limited_length():
    assert _attempt.one_line("\n  first\x07 line \nsecond") == "first  line"
    assert len(_attempt.one_line("é" * 5_000).encode()) == REASON_BYTES_MAX


@pytest.mark.parametrize(
    "words", [["--endpoints", "nowhere", "--dir", "d"], ["--dir", "d", "--label", "zone"], ["--endpoints", "a:1"]]
)
def test_wrong_options_end_the_program(words):
    with pytest.raises(SystemExit) as caught:
        agent._options(words)
    assert caught.value.code == 2


@pytest.mark.processes
def test_other_users_cannot_read_its_folder(tmp_path):
    code = "import sys; from raftgrid import _node, agent; _node.Node(agent._options(sys.argv[1:]))"
    line = [sys.executable, "-c", code, "--endpoints", "127.0.0.1:1", "--dir", str(tmp_path / "new")]
    subprocess.run(line, check=True, timeout=120, umask=0o022, env={**os.environ, "PYTHONPATH": SRC})
    assert (tmp_path / "new").stat().st_mode & 0o077 == 0


def test_tasks_inherit_no_credentials_unless_they_are_named():
    own = {"PATH": "/bin", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "RAFTGRID_DIR": "c"}
    assert _attempt.inherited_variables(own, set()) == {"PATH": "/bin"}
    assert _attempt.inherited_variables(own, {"AWS_ACCESS_KEY_ID"}) == {"PATH": "/bin", "AWS_ACCESS_KEY_ID": "a"}
    rust = (Path(__file__).parents[2] / "crates/worker/worker/src/process/environment.rs").read_text()
    listed = rust.split("const CREDENTIALS", 1)[1].split("];", 1)[0]
    assert set(re.findall(r'"(\w+)"', listed)) == _attempt.CREDENTIALS


@pytest.mark.processes
def test_processes_are_killed_by_their_tag_even_if_they_hide(tmp_path):
    folder = _attempt.folder_tag(tmp_path)
    tags = [folder << 32 | 1, folder << 32 | 2, _attempt.folder_tag(tmp_path / "other") << 32 | 1]
    hide = ["setsid", "env", "-i", "sleep", "60"]
    shim = [sys.executable, "-I", "-S", "-c", _attempt._SHIM, str(os.getpid())]
    children = [subprocess.Popen([*shim, str(tag), "[]", *hide]) for tag in tags]
    first, second, other = children
    try:
        while _attempt.kill_processes(tags[0].__eq__) == 0:
            pass  # the process has its tag soon
        assert first.wait(60) == -9
        assert second.poll() is None
        while _attempt.kill_processes(lambda tag: tag >> 32 == folder) == 0:
            pass
        assert second.wait(60) == -9
        assert other.poll() is None
    finally:
        for child in children:
            child.kill()
            child.wait()


def test_usage_is_between_0_and_1():
    cpu, memory = _node.Usage().measure()
    assert 0.0 <= cpu <= 1.0 and 0.0 < memory < 1.0


def test_a_directory_belongs_to_one_worker(tmp_path):
    options = agent._options(["--endpoints", "127.0.0.1:1", "--dir", str(tmp_path), "--node-id", "n"])
    first = agent.Agent(options)
    with pytest.raises(SystemExit, match="another worker uses"):
        agent.Agent(options)
    del first


def test_a_task_cannot_set_invalid_or_reserved_variables():
    theirs = [("A", "1"), ("", "1"), ("A=B", "1"), ("A\0", "1"), ("A", "\0"), ("RAFTGRID_TASK", "t")]
    assert [_attempt._can_set(key, value) for key, value in theirs] == [True] + [False] * 5


def test_the_spawner_survives_a_process_that_cannot_start():
    spawner = _attempt.Spawner()
    with pytest.raises(ValueError):
        spawner.start(args=["true", "\0"])
    with pytest.raises(FileNotFoundError):
        spawner.start(args=["/nowhere/program"])
    assert spawner.start(args=["true"]).wait(60) == 0


def options_for(folder):
    return agent._options(["--endpoints", "127.0.0.1:1", "--dir", str(folder)])


def test_the_start_removes_deep_and_read_only_folders_and_follows_no_link(tmp_path):
    tasks, kept = tmp_path / "tasks", tmp_path / "kept"
    (kept / "inner").mkdir(parents=True)
    tasks.mkdir()
    (tasks / "link").symlink_to(kept)
    # Deeper than Python's stack, and longer than a path may be.
    at = os.open(tasks, os.O_RDONLY)
    for _ in range(1_100):
        os.mkdir("level", dir_fd=at)
        above, at = at, os.open("level", os.O_RDONLY, dir_fd=at)
        os.fchmod(above, 0o500)
        os.close(above)
    os.close(at)
    agent.Agent(options_for(tmp_path))
    assert not tasks.exists() and (kept / "inner").exists()


def test_only_the_newest_folders_of_finished_attempts_stay(tmp_path, monkeypatch):
    monkeypatch.setattr(agent, "FINISHED_FOLDERS_MAX", 2)
    monkeypatch.setattr(_attempt.Attempt, "_call", lambda *_: True)
    worker = agent.Agent(options_for(tmp_path))
    (tmp_path / "tasks" / "1-running").mkdir(parents=True)
    for epoch in (2, 3, 4, 5):
        # Without a program, the attempt ends right after it has created its folder.
        _attempt.Attempt(worker, types_pb2.Task(task_id="t", lease_epoch=epoch, task_type="command")).run()
    assert sorted(folder.name[0] for folder in (tmp_path / "tasks").iterdir()) == ["1", "4", "5"]


@pytest.mark.parametrize("before, after", [(0o755, 0o700), (0o1777, 0o1777)])
def test_an_existing_folder_becomes_private_unless_all_users_share_it(tmp_path, before, after):
    tmp_path.chmod(before)
    _node.Node(options_for(tmp_path))
    assert tmp_path.stat().st_mode & 0o7777 == after


def test_it_starts_in_a_folder_of_another_user(tmp_path, monkeypatch, caplog):
    def refuse(*_):
        raise PermissionError("not the owner")

    tmp_path.chmod(0o777)
    monkeypatch.setattr(Path, "chmod", refuse)
    _node.Node(options_for(tmp_path))
    assert "failed to make the directory private" in caplog.text
