"""CPython's generic tests of executors. Debian has them in the package libpython3.X-testsuite."""

import importlib
import os
import subprocess
import sys
import threading
import time
import unittest
import weakref

import cloudpickle
import pytest
from dev_cluster import wait_until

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
    # Before Python 3.13, it races with the thread that completes the future. The test of results
    # in this file waits for that thread.
    "test_free_reference",
)
TIMED_TESTS = (
    "test_first_completed",
    "test_first_completed_some_already_completed",
    "test_first_exception",
    "test_first_exception_one_already_failed",
    "test_first_exception_some_already_complete",
    "test_map_timeout",
    "test_timeout",
    "test_zero_timeout",
)
"""They order calls by sleeps of a second or two, so only a campaign runs them."""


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


class OnStartedRunners(OnCluster):
    def setUp(self):
        """Starts all runners first, as CPython's tests do with their pools."""
        super().setUp()
        runners = set()
        while len(runners) < self.worker_count:
            pauses = [0.2] * self.worker_count
            runners.update(self.executor.map(lambda s: time.sleep(s) or os.getppid(), pauses))


def run(name, base, is_chosen):
    suite = load(name)
    cloudpickle.register_pickle_by_value(sys.modules[suite.__module__])
    case = type(name, (suite, base), {})
    names = unittest.defaultTestLoader.getTestCaseNames(case)
    tests = [case(each) for each in names if is_chosen(each)]
    with raftgrid.local_cluster(replicas=1, workers=1, slots=5):
        result = unittest.TextTestRunner(sys.stdout, verbosity=2).run(unittest.TestSuite(tests))
    assert result.wasSuccessful() and result.testsRun


@pytest.mark.parametrize("name", SUITES)
def test_a_suite_of_cpython_passes(name, programs):
    run(name, OnCluster, lambda test: test not in OTHER_TESTS + TIMED_TESTS)


@pytest.mark.campaign
@pytest.mark.parametrize("name", ["ExecutorTest", "WaitTests", "AsCompletedTests"])
def test_the_timed_tests_of_cpython_pass(name, programs):
    run(name, OnStartedRunners, lambda test: test in TIMED_TESTS)


def test_the_executor_keeps_no_result(programs):
    with raftgrid.local_cluster(replicas=1, workers=1, slots=2), raftgrid.Executor() as executor:
        for result in executor.map(lambda number: {number}, range(10)):
            is_freed = threading.Event()
            weakref.finalize(result, is_freed.set)
            del result
            wait_until(is_freed.is_set)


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
