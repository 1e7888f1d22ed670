"""A dev cluster and Debian's Chromium. RAFTGRID_BIN names the folder with the programs."""

import json
import os
import runpy
import shutil
import socket
import subprocess
import sys
import textwrap
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

BIN = Path(os.environ["RAFTGRID_BIN"])
PYTHON = sys.executable
SCRIPT = Path(__file__).parent / "train.py"
FAKE_NVML = Path(__file__).resolve().parents[4] / "ml-code/tests/fake_nvml.py"
# Only a failing test waits this long.
TIMEOUT_S = 60

expect.set_options(timeout=TIMEOUT_S * 1000)


class Cluster:
    """The programs see nothing of the user's own clusters."""

    def __init__(self, folder):
        self.folder = folder
        self.url = None
        self.endpoints = []
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith("RAFTGRID_")
        }
        self.environment["XDG_CONFIG_HOME"] = str(folder)

    def run(self, *arguments):
        command = [BIN / "gridctl", *arguments]
        options = {"cwd": self.folder, "env": self.environment, "timeout": TIMEOUT_S}
        return subprocess.run(
            command, stdout=subprocess.PIPE, text=True, check=True, **options
        ).stdout

    def call(self, method, **request):
        """Returns the response of the HTTP API. Like a page, it repeats a call that meets an
        election."""
        headers = {"Content-Type": "application/json"}
        post = urllib.request.Request(
            f"{self.url}v1/{method}", json.dumps(request).encode(), headers
        )
        while True:
            try:
                with urllib.request.urlopen(post, timeout=TIMEOUT_S) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                if error.code != 503:
                    raise
                time.sleep(0.2)

    def code_folder(self, name):
        """Returns a new folder with the script train.py."""
        folder = self.folder / name
        folder.mkdir()
        shutil.copy(SCRIPT, folder)
        return folder

    def submit(self, name, job_file):
        file = self.code_folder(name) / "job.toml"
        file.write_text(f'name = "{name}"\n{textwrap.dedent(job_file)}')
        self.run("job", "submit", file)

    def train(self, name, rounds, *flags, trainers=3, gates=()):
        """Starts a job. Returns a file for each gate: the job stops after that round until it is
        gone."""
        folder = self.code_folder(name)
        files = [folder / str(gate) for gate in gates]
        for file in files:
            file.touch()
        sizes = ["--shards", str(trainers), "--trainers", str(trainers), "--rounds", str(rounds)]
        self.run(
            "train",
            folder / "train.py",
            "--name",
            name,
            *sizes,
            "--set",
            f"task.env.GATES={folder}",
            *flags,
        )
        return files


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    started = cluster.run("dev", "up", "--detach", "--python", PYTHON, "-o", "json")
    try:
        cluster.url, cluster.endpoints = (
            json.loads(started)[key] for key in ("dashboard", "endpoints")
        )
        yield cluster
    finally:
        cluster.run("dev", "down")


@pytest.fixture(scope="session")
def work(cluster):
    """Jobs, tasks and files that tests only read."""
    trainings = """
        type = "train"
        train = { script = "train.py", shards = 1, trainers = 1, rounds = 30 }
        sweep = { lr = [0.1, 2.0, 0.02, 0.4] }
    """
    cluster.submit("too-large", trainings + 'task = { gpus = 64, requirements = ["numpy>=2"] }')
    cluster.train("classifier", 40, "--seed", "7", "--", "--data", "two clouds")
    cluster.run("queue", "put", "research", "--max-running", "4")
    cluster.run("task", "run", "--id", "prepare-data", "--", "echo", "wrote 6 shards")
    cluster.run(
        "task",
        "run",
        "-d",
        "--id",
        "render",
        "--queue",
        "research",
        "--require",
        "region=eu",
        "--",
        "true",
    )
    (cluster.folder / "notes.txt").write_text("notes")
    cluster.run("artifact", "push", "notes.txt", "notes")
    cluster.run("job", "wait", "classifier")
    cluster.submit("rates", trainings)
    cluster.run("job", "wait", "rates")


@pytest.fixture
def gpu_worker(cluster, tmp_path):
    """The process of a further node, gpu-1, with four GPUs."""
    command = [
        BIN / "workerd",
        "--node-id",
        "gpu-1",
        "--dir",
        tmp_path,
        "--endpoints",
        ",".join(cluster.endpoints),
    ]
    command += ["--memory", "1GiB", "--preset", "local", "--http-addr", "off"]
    command += ["--advertise-addr", "127.0.0.1"]
    fake_nvml = runpy.run_path(FAKE_NVML)
    cards = [
        fake_nvml["card"](f"GPU-{index}", "A100", 81920, percent=80, used_mib=2048)
        for index in range(4)
    ]
    driver = fake_nvml["FakeNvml"](tmp_path / "driver", *cards)
    with subprocess.Popen(command, env={**cluster.environment, **driver.variables}) as worker:
        try:
            yield worker
        finally:
            worker.kill()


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
    command = [
        BIN / "controld",
        "--node-id",
        "1",
        "--data-dir",
        tmp_path / "data",
        "--anonymous",
        "none",
    ]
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
    assert chromium, "chromium is missing; try: make ci"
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
    errors = []
    origins = set()

    def note(message):
        # An attempt that is new or lost may have no log. The page asks again.
        lacks_log = "status of 404" in message.text and message.location["url"].endswith(
            "/StreamLogs"
        )
        if message.type == "error" and not lacks_log:
            errors.append(message.text)

    page.on("console", note)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("request", lambda request: origins.add(request.url.split("/")[2]))
    yield page
    context.close()
    assert [error for error in errors if not any(part in error for part in expected_errors)] == []
    assert len(origins) <= 1, origins
