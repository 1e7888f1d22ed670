"""CPython's generic tests of executors. Debian has them in the package libpython3.X-testsuite."""

import importlib
import subprocess
import sys
import unittest

import cloudpickle
import pytest

import raftgrid

pytestmark = pytest.mark.processes

SUITES = {
    "ExecutorTest": "executor",
    "WaitTests": "test_wait",
    "AsCompletedTests": "test_as_completed",
    "ExecutorShutdownTest": "test_shutdown",
}
"""By class: its module, from Python 3.11.5 on."""
OTHER_TESTS = (
    # They start a script that imports the executor from `concurrent.futures`. The last test of
    # this file does the same for ours.
    "test_interpreter_shutdown",
    "test_submit_after_interpreter_shutdown",
    "test_hang_gh83386",
    # It expects the standard library's words in an error.
    "test_max_workers_negative",
    # It expects that `submit` has started the first call when it returns.
    "test_cancel_futures",
    # They pass on sleeps of one or two seconds, which include the start of the workers.
    "test_map_timeout",
    "test_timeout",
)


def load(name):
    of_debian = f"/usr/lib/python3.{sys.version_info.minor}/test"
    pytest.importorskip("test").__path__.append(of_debian)
    package = pytest.importorskip("test.test_concurrent_futures")
    if hasattr(package, "__path__"):
        return getattr(importlib.import_module(f"{package.__name__}.{SUITES[name]}"), name)
    return getattr(package, name)


class OnCluster(unittest.TestCase):
    executor_type = raftgrid.Executor
    worker_count = 5

    def setUp(self):
        self.executor = raftgrid.Executor(max_workers=self.worker_count)
        self.addCleanup(self.executor.shutdown)


@pytest.mark.parametrize("name", SUITES)
def test_a_suite_of_cpython_passes(name, programs):
    suite = load(name)
    cloudpickle.register_pickle_by_value(sys.modules[suite.__module__])
    case = type(name, (suite, OnCluster), {})
    names = unittest.defaultTestLoader.getTestCaseNames(case)
    tests = [case(each) for each in names if each not in OTHER_TESTS]
    with raftgrid.local_cluster(replicas=1, workers=1, slots=5):
        result = unittest.TextTestRunner(sys.stdout, verbosity=2).run(unittest.TestSuite(tests))
    assert result.wasSuccessful() and result.testsRun


AT_EXIT = """
import atexit, time

@atexit.register
def submit_last():
    try:
        first.submit(id, None)
    except RuntimeError as error:
        print(error)

import raftgrid
first = raftgrid.Executor()
first.submit(lambda: time.sleep(1) or print("apple"))
second = raftgrid.Executor()
second.submit(lambda: time.sleep(1) or print("apple"))
second.shutdown(wait=False)
"""


def test_calls_end_before_the_interpreter_and_later_ones_are_refused(programs):
    with raftgrid.local_cluster(replicas=1, workers=1, slots=2):
        done = subprocess.run([sys.executable, "-c", AT_EXIT], capture_output=True, text=True)
    assert done.stdout == "apple\napple\ncannot schedule new futures after shutdown\n"
    assert done.stderr == ""
