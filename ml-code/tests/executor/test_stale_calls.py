"""What ends the validity of a stored result, and the life of a runner."""

import os

from test_runner import MemoryKeys

from raftgrid.executor import _heartbeat, _packages
from raftgrid.executor._folder import FolderCopy


def install(folder, name, version, requires=""):
    info = folder / f"{name}.dist-info"
    info.mkdir(parents=True, exist_ok=True)
    (info / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n{requires}")
    (info / "top_level.txt").write_text(name)
    (folder / f"{name}.py").touch()


def test_a_call_changes_with_the_packages_that_it_reaches_and_with_no_others(tmp_path, monkeypatch):
    folder = tmp_path / "site-packages"
    install(folder, "scores", "1", "Requires-Dist: sums>=1\nRequires-Dist: plots; extra == 'a'")
    monkeypatch.syspath_prepend(folder)
    seen = []
    for name, version in ("sums", "1"), ("plots", "2"), ("sums", "2"):
        install(folder, name, version)
        os.utime(folder, (len(seen), len(seen)))  # importlib caches a folder by its time
        _packages.versions.cache_clear()
        seen.append(_packages.versions(frozenset(["scores", "json"])))
    assert seen[0] == seen[1] != seen[2]
    assert _packages.versions(frozenset(["json"])) == ()


def test_a_folder_is_outdated_by_its_data_and_not_by_logs_or_caches(tmp_path):
    (tmp_path / "run.log").touch()
    copy = FolderCopy(str(tmp_path), "")
    (tmp_path / "run.log").write_text("more")
    (tmp_path / "nohup.out").touch()
    (tmp_path / "__pycache__").mkdir()
    assert not copy.is_outdated()
    (tmp_path / "rows").mkdir()
    assert copy.is_outdated()


def test_only_silence_while_the_cluster_answers_ends_a_script(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(_heartbeat.time, "monotonic", lambda: now[0])
    keys = MemoryKeys()
    keys.compare_and_set("heartbeat", b"drop", 0)
    caller = _heartbeat.Caller(keys)

    def is_gone_after(seconds):
        now[0] += seconds
        return caller.has_left_no_calls()

    assert not any(map(is_gone_after, [1, 600, 1])), "an outage is one look"
    assert [is_gone_after(1) for _ in range(20)][-1]
    assert _heartbeat.Caller(keys).is_gone(), "a later runner needn't wait"
    keys.compare_and_set("heartbeat", b"drop", keys["heartbeat"].revision)
    assert not is_gone_after(1)
