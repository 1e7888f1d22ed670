"""Fixtures for all tests."""

import os
import shutil
import subprocess
import sys

import pytest
import stored_lab as stored
from dev_cluster import BIN, SOURCES, DevCluster, wait_until
from lab import Lab


def require_programs():
    if not BIN:
        pytest.skip("RAFTGRID_BIN must name the folder with gridctl, controld and workerd")


def hide_environment(monkeypatch, folder):
    """Removes the variables of raftgrid from the environment, and hides the user's login."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder / "config"))
    for name in list(os.environ):
        if name.startswith("RAFTGRID_"):
            monkeypatch.delenv(name)


@pytest.fixture(autouse=True)
def no_environment(monkeypatch, tmp_path):
    hide_environment(monkeypatch, tmp_path)


@pytest.fixture
def secure(tmp_path_factory):
    """A fake cluster with TLS."""
    from fake_cluster import Cluster, make_certificate

    if not shutil.which("openssl"):
        pytest.skip("needs the program openssl")
    cluster = Cluster(make_certificate(tmp_path_factory.mktemp("tls"), "api.lab"))
    yield cluster
    cluster.server.stop(None)


@pytest.fixture
def cluster(tmp_path):
    """Returns a function that starts a cluster. It is stopped after the test."""
    require_programs()
    made = DevCluster(tmp_path / "cluster")

    def start(workers=3, slots=2):
        made.up(workers, slots)
        return made

    yield start
    made.run("dev", "down", check=False)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """A cluster with one worker, for the tests of a file that add or kill no process."""
    require_programs()
    folder = tmp_path_factory.mktemp("shared")
    with pytest.MonkeyPatch.context() as monkeypatch:
        hide_environment(monkeypatch, folder)
        made = DevCluster(folder / "cluster")
    made.up(workers=1, slots=2)
    yield made
    made.run("dev", "down", check=False)


@pytest.fixture
def spawn():
    """Returns a function that starts Python with some arguments. The processes end with the
    test."""
    started = []

    def start(*args, **options):
        environ = {**os.environ, "PYTHONPATH": str(SOURCES)}
        started.append(subprocess.Popen([sys.executable, "-B", *args], env=environ, **options))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.fixture
def run_selftest(monkeypatch, capfd):
    """Returns a function that gives the exit code of the self-test, and its lines on stdout and
    stderr."""
    from raftgrid.selftest.__main__ import main

    monkeypatch.setenv(
        "PYTHONPATH", os.pathsep.join([str(SOURCES), str(SOURCES.parent / "tests/integrations")])
    )

    def run(*args):
        code = main(["--seconds", "inf", *map(str, args)])
        return code, *(text.splitlines() for text in capfd.readouterr())

    return run


@pytest.fixture
def worker(tmp_path):
    """Returns a function that adds a worker to a cluster."""
    started = []

    def start(grid, name, *flags, folder=tmp_path, has_python=True, **variables):
        own = ["--dir", folder / name, "--node-id", name, "--endpoints", grid.endpoints()]
        if has_python:
            own += ["--python", sys.executable]
        words = [f"{BIN}/workerd", *own, "--preset", "local", "--http-addr", "off", *flags]
        started.append(subprocess.Popen(words, env={**grid.environ, **variables}))
        wait_until(lambda: any(node["node"] == name for node in grid.json("node", "ls")))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.fixture
def programs(monkeypatch, tmp_path):
    """Lets `raftgrid.Client` find gridctl, and makes an empty folder the current one."""
    require_programs()
    monkeypatch.setenv("PATH", f"{BIN}:{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONPATH", str(SOURCES))
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


@pytest.fixture
def local(programs):
    """A local cluster with three replicas, and two workers of two slots."""
    import raftgrid

    with raftgrid.local_cluster(workers=2) as client:
        yield client


@pytest.fixture(params=stored.RELEASES, ids=lambda folder: folder.name)
def stored_lab(request, tmp_path):
    """The folder with the fixtures of a release, and its machines, which run today's programs."""
    require_programs()
    with stored.alone_at_the_addresses(stored.unpack(request.param, tmp_path / "lab")) as machines:
        stored.start_all(machines)
        yield request.param, machines


@pytest.fixture
def lab(tmp_path):
    """Makes machines for `gridctl up` and `gridctl join`. They end with the test."""
    require_programs()
    made = Lab(tmp_path)
    yield made
    made.close()
