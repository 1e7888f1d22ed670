"""A dev cluster and Debian's Chromium. `make test-browser` sets the variables."""

import json
import os
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

BIN = Path(os.environ["RAFTGRID_BIN"])
PYTHON = os.environ["RAFTGRID_PYTHON"]
# Only a failing test waits this long.
TIMEOUT_S = 60

expect.set_options(timeout=TIMEOUT_S * 1000)


class Cluster:
    """The programs see nothing of the user's own clusters."""

    def __init__(self, folder):
        self.folder = folder
        self.url = None
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTGRID_")}
        self.environment["XDG_CONFIG_HOME"] = str(folder)

    def run(self, *arguments):
        command = [BIN / "gridctl", *arguments]
        options = {"cwd": self.folder, "env": self.environment, "timeout": TIMEOUT_S}
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, **options).stdout


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    started = cluster.run("dev", "up", "--detach", "--python", PYTHON, "-o", "json")
    try:
        cluster.url = json.loads(started)["dashboard"]
        yield cluster
    finally:
        cluster.run("dev", "down")


def free_addresses(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]
    for listener in sockets:
        listener.close()
    return addresses


@pytest.fixture
def locked_cluster(tmp_path):
    """One replica without workers, which refuses calls without a token. Its data are in `data`."""
    cluster = Cluster(tmp_path)
    client, raft, http = free_addresses(3)
    cluster.url = f"http://{http}/"
    command = [BIN / "controld", "--node-id", "1", "--data-dir", tmp_path / "data", "--anonymous", "none"]
    command += ["--client-addr", client, "--raft-addr", raft, "--http-addr", http]
    command += ["--peers", f"1={raft}/{client}", "--preset", "local"]
    with subprocess.Popen(command, env=cluster.environment) as replica:
        try:
            while not ((tmp_path / "data/admin.json").exists() and is_listening(http)):
                with pytest.raises(subprocess.TimeoutExpired):
                    replica.wait(0.05)
            yield cluster
        finally:
            replica.kill()


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


@pytest.fixture(scope="session")
def browser():
    chromium = shutil.which("chromium")
    assert chromium, "chromium is missing; try: make test-browser"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium)


@pytest.fixture
def expected_errors():
    """A test adds parts of the console errors that it causes."""
    # A busy machine causes elections. The page repeats a call that meets one.
    return ["status of 503"]


@pytest.fixture
def page(browser, expected_errors):
    """A tab. The test fails after an error in its console, or a request to another host."""
    context = browser.new_context(viewport={"width": 1280, "height": 900})
    context.set_default_timeout(TIMEOUT_S * 1000)
    page = context.new_page()
    errors, origins = [], set()
    page.on("console", lambda message: message.type == "error" and errors.append(message.text))
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("request", lambda request: origins.add(request.url.split("/")[2]))
    yield page
    context.close()
    assert [error for error in errors if not any(part in error for part in expected_errors)] == []
    assert len(origins) <= 1, origins
