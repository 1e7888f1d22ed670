"""What a person who works with an executor sees: output, own modules, limits and lists."""

import importlib.util
import json
import os
import subprocess
import sys
import time
import warnings
from pathlib import Path

import cloudpickle
import joblib
import pytest
from dev_cluster import wait_until

import raftgrid
import raftgrid.joblib

pytestmark = pytest.mark.processes
# The workers can't import this file.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture
def small(programs):
    """A local cluster with two slots."""
    with raftgrid.local_cluster(replicas=1, workers=1, slots=2) as client:
        yield client


def gridctl(*words):
    return subprocess.check_output(["gridctl", *words], text=True)


def hold(gate):
    print("holding")
    while not os.path.exists(gate):
        time.sleep(0.01)


def test_output_arrives_while_a_call_runs_and_before_its_result(small, tmp_path, capsys):
    def talk():
        warnings.warn("did not converge", stacklevel=1)
        subprocess.run(["echo", f"from a child: {os.environ['KEY']}"], check=True)

    subprocess.run(["gridctl", "secret", "put", "KEY"], input=b"very secret", check=True)
    with raftgrid.Executor(secrets="KEY") as executor:
        executor.submit(talk).result()
        out, err = capsys.readouterr()
        assert out == "from a child: ***\n" and "UserWarning: did not converge" in err
        held = executor.submit(hold, tmp_path / "gate")
        wait_until(lambda: "holding" in capsys.readouterr().out)
        (tmp_path / "gate").touch()
        held.result()
        list(executor.map(print, range(3000)))
        assert sorted(map(int, capsys.readouterr().out.split())) == list(range(3000))
        executor.submit(print, "x" * 5_000_000, "end").result()
        out, err = capsys.readouterr()
        assert out.endswith("x end\n") and len(out) < 5_000_000 and "gridctl job logs" in err


def test_own_modules_travel_and_an_edit_counts(small, monkeypatch):
    Path("shop").mkdir()
    Path("shop/__init__.py").write_text("import taxes\ndef price(): return 10 + taxes.RATE")
    Path("shop/words.txt").write_text("data of the package")
    Path("taxes.py").write_text("RATE = 1")
    Path("late.py").write_text("VALUE = 7")
    monkeypatch.syspath_prepend(".")
    shop = importlib.import_module("shop")

    def import_late():
        import late

        return late.VALUE

    def read_words():
        return Path(shop.__file__).with_name("words.txt").read_text(), shop.__file__

    with raftgrid.Executor("shop", max_workers=1) as executor:
        process = executor.submit(os.getpid).result()
        assert executor.submit(shop.price).result() == 11
        assert executor.submit(import_late).result() == 7
        words, file = executor.submit(read_words).result()
        assert words == "data of the package" and file != shop.__file__
        assert executor.submit(lambda: os.getpid()).result() == process
        Path("taxes.py").write_text("RATE = 20")
        assert executor.submit(shop.price).result() == 30
    Path("taxes.py").write_text("RATE = 300")
    with raftgrid.Executor("shop") as executor:
        assert executor.submit(shop.price).result() == 310


def test_each_call_gets_the_modules_of_its_moment(small, tmp_path, monkeypatch):
    def version():
        import versions

        return versions.NUMBER, importlib.util.find_spec("versions.override") is not None

    monkeypatch.syspath_prepend(".")
    with raftgrid.Executor() as executor:
        held = executor.submit(hold, tmp_path / "gate")
        assert isinstance(executor.submit(version).exception(), ModuleNotFoundError)
        Path("versions").mkdir()
        Path("versions/override.py").touch()
        importlib.invalidate_caches()
        futures = []
        for number in 1, 22, 333:
            Path("versions/__init__.py").write_text(f"NUMBER = {number}")
            futures.append(executor.submit(version))
        Path("versions/override.py").unlink()
        futures.append(executor.submit(version))
        assert [it.result() for it in futures] == [(1, True), (22, True), (333, True), (333, False)]
        (tmp_path / "gate").touch()
        held.result()


def test_a_running_call_ends_by_stop_or_by_its_time_limit(small, tmp_path):
    def start_child():
        subprocess.run("sleep 600 & echo $! >next; mv next child", shell=True, cwd=tmp_path)
        time.sleep(600)

    def is_gone(process):
        status = Path(f"/proc/{process}/status")
        return not status.exists() or "zombie" in status.read_text()

    with raftgrid.Executor(max_workers=1) as executor:
        running = executor.submit(start_child)
        wait_until(lambda: (tmp_path / "child").exists() and running.running())
        waiting = executor.submit(time.sleep, 600)
        waiting.stop()
        running.stop()
        assert waiting.cancelled() and type(running.exception()) is raftgrid.CallStopped
        wait_until(lambda: is_gone((tmp_path / "child").read_text()))
        late = executor.options(run_timeout_s=0.5).submit(time.sleep, 600)
        after = executor.submit(abs, -1)
        assert isinstance(late.exception(), raftgrid.CallTimedOut) and after.result() == 1


def test_runners_stay_until_another_job_needs_their_slots(small):
    def runners():
        return set(joblib.Parallel()(joblib.delayed(os.getppid)() for _ in range(20)))

    with joblib.parallel_config(backend="raftgrid"):
        seen = runners()
        time.sleep(6)  # the pause is the input: idle runners must outlast it
        assert len(seen | runners() | runners()) <= 2
        whole_node = {"type": "command", "command": {"argv": ["true"]}, "task": {"slots": 2}}
        small.submit(whole_node, name="other").wait(120, progress=False)
        assert runners().isdisjoint(seen)
        with pytest.raises(ValueError, match="initializer"):
            joblib.Parallel(initializer=print)([])


def test_a_nested_executor_says_why_it_waits(small, caplog):
    def outer():
        with raftgrid.Executor() as inner:
            return inner.submit(abs, -1).result()

    with raftgrid.Executor(slots=2) as executor:
        future = executor.submit(outer)
        wait_until(lambda: "this executor runs inside a task" in caplog.text)
        future.stop()


def test_an_executor_is_one_row_with_its_calls(small):
    with raftgrid.Executor(max_workers=1) as executor:
        for view in executor, executor.options(env={"A": "b"}):
            futures = [view.submit(divmod, 1, number) for number in (0, 0, 1, 2, 3)]
            assert sum(future.exception() is None for future in futures) == 3
        never = executor.options(gpus=8).submit(abs, 1)
        executor.flush()
        [job] = json.loads(gridctl("-o", "json", "job", "ls"))
        assert (job["type"], job["calls"]["waiting"]) == ("executor", 1)
        never.cancel()
    [row] = gridctl("job", "ls").splitlines()[1:]
    assert "0 waiting, 0 running, 6 finished, 4 failed (ZeroDivisionError: " in row
    assert "by zero (4 in all)" in gridctl("job", "describe", row.split()[0])


def test_an_executor_has_no_more_sets_of_options_than_its_row_counts(small, monkeypatch):
    monkeypatch.setattr("raftgrid.executor._executor.EXECUTOR_POOLS_MAX", 1)
    with raftgrid.Executor() as executor:
        assert executor.submit(abs, -1).result() == 1
        with pytest.raises(raftgrid.Refused, match="sets of options"):
            executor.options(env={"A": "b"}).submit(abs, -1)
