"""`raftgrid.Client` with real processes."""

import contextlib
import functools
import hashlib
import re
import socket
import subprocess
import sys
import tarfile
from pathlib import Path

import numpy as np
import pytest
from dev_cluster import SOURCES, wait_until

import raftgrid

pytestmark = pytest.mark.processes

EXAMPLES = SOURCES.parent / "examples"
TRAINER = """
import numpy as np, raftgrid
job = raftgrid.init()
params = {"w": np.zeros(2, np.float32)}
job.init_model(params, optimizer=raftgrid.SGD(lr=0.1, momentum=0.5))
for step in job.rounds():
    step.load(params)
    error = params["w"] - job.config["goal"]
    step.push({"w": error}, metrics={"loss": float(error @ error)})
print("goodbye")
job.result({"goal": job.config["goal"]})
"""
REPLICA_WITH_TLS = """
node_id = 1
cluster_name = "lab"
data_dir = "data"
client_addr = "{client}"
raft_addr = "{raft}"
http_addr = "off"
peers = ["1={raft}/{client}"]
client_tls = true
anonymous = "none"
tls = {{ cert = "certs/node-1.pem", key = "certs/node-1-key.pem", ca = "certs/ca.pem" }}
"""


def free_ports(count):
    with contextlib.ExitStack() as stack:
        servers = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [server.getsockname()[1] for server in servers]


def command(name, *argv, **more):
    return {"name": name, "type": "command", "command": {"argv": argv}, **more}


def test_a_training_is_followed_resumed_and_branched(local, capsys):
    Path("train.py").write_text(TRAINER)
    shape = dict(shards=2, trainers=2, config={"goal": np.float32(2)})
    job = local.train("train.py", name="a", rounds=20, **shape)
    rounds = job.rounds(follow=True)
    assert next(rounds).metrics == {"loss": 8.0}
    local.kill("leader")
    assert [it.number for it in rounds] == list(range(2, 21))
    status = job.wait()
    assert (status.phase, status.done, status.result) == ("completed", 20, {"goal": 2.0})
    assert "20/20" in capsys.readouterr().err
    assert (job.audit()["accepted"], job.audit()["lost"]) == (40, 0)
    model = local.download("a/model@latest", "../model").read_bytes()
    assert (
        hashlib.sha256(model).hexdigest() == status.model_sha256 and local.read("a/model") == model
    )
    assert "goodbye" in [line.text for line in job.logs()]

    same = job.branch("same", from_round=15)
    other = job.branch("other", rounds=25, config={"goal": 3})
    assert same.wait().model_sha256 == status.model_sha256
    assert other.wait().result == {"goal": 3}
    longer = local.train("train.py", name="longer", rounds=25, **shape)
    assert (
        job.resume(rounds=25).wait().model_sha256
        == longer.wait().model_sha256
        != other.status().model_sha256
    )
    assert [it.name for it in local.jobs()] == ["a", "same", "other", "longer"]


def test_jobs_of_other_types_come_from_files_and_dicts(local):
    Path("data.txt").write_text("some data")
    assert [local.upload("data.txt", "data"), local.read("data@1")] == ["data@1", b"some data"]
    inputs = {"stored": "data", "local": Path("data.txt")}
    read = {"argv": ["sh", "-c", "cat $RAFTGRID_INPUTS/* >both"], "inputs": inputs}
    jobs = [
        local.submit(
            {"name": "read", "type": "command", "command": read, "task": {"outputs": ["both"]}}
        ),
        local.submit(
            EXAMPLES / "matmul.toml",
            name="small",
            settings={"matmul.n": 8, "task.env": {"A": 'b"c'}},
        ),
        local.submit(EXAMPLES / "dag.toml"),
        local.submit(EXAMPLES / "gang.toml"),
        local.submit(command("sweep", "sh", "-c", "echo $RAFTGRID_PARAM_N", sweep={"n": range(3)})),
    ]
    assert sorted(line.text for line in jobs[-1].logs(follow=True)) == ["0", "1", "2"]
    statuses = [job.wait(progress=False) for job in jobs]
    assert (statuses[1].name, statuses[1].result["n"], statuses[-1].done) == ("small", 8, 3)
    assert [it["parameters"] for it in jobs[-1].results()] == [{"n": 0}, {"n": 1}, {"n": 2}]
    assert local.read("read/outputs/both") == b"some data" * 2


def test_each_error_has_a_type_and_says_what_to_try(local):
    with pytest.raises(raftgrid.Refused, match="unknown field `gpu`.*try"):
        local.submit(command("a", "true", task={"gpu": 1}))
    with pytest.raises(raftgrid.Refused, match="task.queue is None; try"):
        local.submit(command("a", "true", task={"queue": None}))
    for missing in (local.job, local.read, lambda name: local.download(name, "file")):
        with pytest.raises(raftgrid.NotFound, match="nothing doesn't exist; try"):
            missing("nothing")
    with pytest.raises(raftgrid.JobFailed, match="broken.*try"):
        local.submit(command("a", "sh", "-c", "echo broken >&2; exit 65")).wait()
    waiting = local.submit(command("b", "true", task={"gpus": 8}))
    with pytest.raises(TimeoutError):
        waiting.wait(0.2)
    assert "gpu" in waiting.waits_for().lower()
    with pytest.raises(raftgrid.Refused):
        waiting.delete()
    waiting.cancel()
    with pytest.raises(raftgrid.JobFailed, match="cancelled"):
        waiting.wait()
    waiting.delete()
    for replica in ("controld-1", "controld-2"):
        local.kill(replica)
    client = raftgrid.Client(timeout_s=1)
    for call in (client.jobs, lambda: client.read("data"), lambda: client.download("data", "copy")):
        with pytest.raises(raftgrid.Unavailable, match=r"within 1 s.*try: gridctl cluster status"):
            call()


def test_the_dev_cluster_of_the_folder_is_found(programs, monkeypatch):
    with pytest.raises(raftgrid.Unavailable, match="no cluster is known"):
        raftgrid.Client()
    with raftgrid.local_cluster(replicas=1, workers=0, folder=".raftgrid-dev") as client:
        with (
            pytest.raises(raftgrid.Refused, match="is up already"),
            raftgrid.local_cluster(folder=".raftgrid-dev"),
        ):
            pass
        client.submit(command("a", "true"))
        monkeypatch.delenv("RAFTGRID_ENDPOINTS")
        assert [job.name for job in raftgrid.Client().jobs()] == ["a"]


def test_a_local_cluster_ends_with_a_script_that_is_killed(programs, spawn):
    script = (
        "import raftgrid\nwith raftgrid.local_cluster(replicas=1) as it:\n"
        " print(it.folder, flush=True); input()"
    )
    process = spawn("-c", script, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    folder = Path(process.stdout.readline().strip())
    assert (folder / "dev.json").exists()
    process.kill()
    wait_until(lambda: not folder.exists())


def check_tutorial(adapt=lambda text: text, **options):
    page = (SOURCES.parents[1] / "docs/tutorial/use-it-from-python.md").read_text()
    for name, text in re.findall(r"```python\n# (\S+)\n(.*?)```", page, re.S):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(adapt(text))
    shown = re.findall(r"`python (\S+)` prints[^`]*```\n(.*?)```", page, re.S)
    assert len(shown) == 3
    for name, expected in shown:
        done = subprocess.run([sys.executable, name], capture_output=True, text=True, **options)
        assert (done.returncode, done.stdout) == (0, expected), done.stderr
        assert not re.search(r"\.cc:\d+", done.stderr), "gRPC has logged"


def test_the_tutorial_runs(programs):
    check_tutorial()


@pytest.fixture
def access_with_tls(programs, tmp_path):
    """The access file of a group's member, for one replica with TLS and one worker."""
    client, raft = (f"127.0.0.1:{port}" for port in free_ports(2))
    gridctl = functools.partial(subprocess.check_call, cwd=tmp_path)
    gridctl(["gridctl", "cluster", "certs", "--nodes=1", "--cluster-name=lab", "--dir=certs"])
    (tmp_path / "controld.toml").write_text(REPLICA_WITH_TLS.format(client=client, raft=raft))
    started = [subprocess.Popen(["controld", "--config", "controld.toml"], cwd=tmp_path)]
    try:
        wait_until((tmp_path / "data/admin.json").exists)
        admin = ["gridctl", "--access", "data/admin.json"]
        gridctl([*admin, "user", "add", "ada", "--group=lab", "--role=submitter", "--out=ada.json"])
        gridctl([*admin, "node", "invite", "--out=join.json"])
        worker = ["workerd", "--join=join.json", "--dir=worker", "--slots=2", "--http-addr=off"]
        started.append(subprocess.Popen([*worker, "--python", sys.executable], cwd=tmp_path))
        yield tmp_path / "ada.json"
    finally:
        for process in started:
            process.kill()
            process.wait()


def test_the_tutorial_runs_without_our_programs_on_a_cluster_with_tls(access_with_tls):
    def adapt(text):
        text = re.sub(r"local_cluster\(.*?\)", "Client()", text)
        return re.sub(r'if it.number == 5:\s+client.kill\("leader"\)', "pass", text)

    assert not Path(sys.executable).with_name("gridctl").exists()
    check_tutorial(adapt, env={"PYTHONPATH": str(SOURCES), "RAFTGRID_ACCESS": str(access_with_tls)})


def test_folders_projects_and_corrected_code_travel(local, capsys):
    Path("data/part").mkdir(parents=True)
    Path("data/part/rows").write_text("1,2")
    Path("data/.env").write_text("KEY=1")
    local.upload("data", "rows")
    with tarfile.open(local.download("rows", "../rows.tar")) as tar:
        assert tar.getnames() == ["data", "data/part", "data/part/rows"]
    assert "data/.env is left out" in capsys.readouterr().err

    Path("step.py").write_text("raise SystemExit(65)")
    read = {"script": "step.py", "inputs": {"rows": "./data"}}
    job = local.submit(
        {"name": "a", "type": "dag", "dag": {"one": {"type": "python", "python": read}}}
    )
    with pytest.raises(raftgrid.JobFailed):
        job.wait(progress=False)
    Path("step.py").write_text(
        "import os; print(open(os.environ['RAFTGRID_INPUTS'] + '/rows/part/rows').read())"
    )
    job.resume(folder=".").wait(progress=False)
    assert "1,2" in [line.text for line in job.logs()]
    with pytest.raises(raftgrid.Refused, match="another name"):
        local.submit(command("a", "true"))

    Path("pyproject.toml").write_text("[project]\nname = 'mine'\ndependencies = ['six']")
    Path("uv.lock").write_text("[[package]]\nname = 'mine'")
    with pytest.raises(raftgrid.Refused, match="uv.lock lacks six.*try: uv lock"):
        local.submit({"name": "b", "type": "python", "python": {"script": "step.py"}})
