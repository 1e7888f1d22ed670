"""Why and when a script for torchrun starts again, on real processes. Its ranks are puppets."""

import hashlib
import hmac
import json
import shutil
import signal
from pathlib import Path

import pytest
from conftest import hide_environment
from dev_cluster import wait_until
from machines import Machines, require_mounts
from test_checkpoint_folder import Puppets
from test_packages import wheel

pytestmark = pytest.mark.processes

RAISE = "import traceback\ntry: raise {}\nexcept Exception: traceback.print_exc()"
SAVES_ONCE = """
import os, time
os.makedirs("out/step-1")
open("out/step-1/DONE", "w").close()
time.sleep(1e6)
"""
# As PyTorch does it under NCCL.
FLIGHT_RECORDER = """
import threading
pipe = os.environ["TORCH_NCCL_DEBUG_INFO_PIPE_FILE"] + "1.pipe"
os.mkfifo(pipe)
pipe = os.open(pipe, os.O_RDWR)
dump = os.environ["TORCH_FR_DUMP_TEMP_FILE"] + "1"
threading.Thread(target=lambda: os.read(pipe, 9) and write(dump, "x" * 10**6)).start()
"""


class Ranks(Puppets):
    def launch(self, *flags, nodes=2):
        script = self.folder / "code/puppet.py"
        script.parent.mkdir()
        shutil.copy(Path(__file__).with_name("puppet.py"), script)
        job = ["--name", self.name, f"--nnodes={nodes}"]
        job += ["--checkpoints=out", "--checkpoint-marker=DONE"]
        self.grid.run("torchrun", "--detach", *job, *flags, script, self.folder)
        return [self.ask(rank, "os.environ['RAFTGRID_NODE']") for rank in range(2)]

    def save(self, step):
        self.run(0, f"save('out/step-{step}/model.pt', {step}); write('out/step-{step}/DONE')")
        self.wait_for(f"step-{step}")

    def resumed_step(self):
        self.attempt += 1
        self.run(1, "")
        return int(self.ask(0, "load(os.environ['RAFTGRID_CHECKPOINT'] + '/model.pt')"))

    def train(self):
        """Shows a rhythm, and then lets rank 1 wait in a function."""
        for step in range(3):
            self.save(step)
            self.run(0, "time.sleep(2)")
        self.run(1, "def read_batch(): time.sleep(1e6)")
        self.send(1, "read_batch()")


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    require_mounts()
    folder = tmp_path_factory.mktemp("machines")
    with pytest.MonkeyPatch.context() as monkeypatch:
        hide_environment(monkeypatch, folder)
        made = Machines(folder, names="abc")
    yield made
    made.stop()


@pytest.fixture
def job(machines, tmp_path):
    made = Ranks(machines.grid, tmp_path)
    yield made
    machines.grid.run("job", "cancel", made.name, check=False)


def test_the_reason_is_the_first_cause_although_its_victim_ends_first(job):
    nodes = job.launch("--set=task.max_retries=0")
    job.run(1, RAISE.format("ValueError('row 17 has no label')"))
    job.send(0, "raise RuntimeError('Connection closed by peer')")
    job.grid.run("job", "wait", job.name, check=False)
    assert f"on node {nodes[1]}: ValueError: row 17 has no label" in job.describe()["reason"]


def test_a_crash_after_progress_keeps_its_nodes_and_costs_no_retry(job):
    nodes = job.launch("--set=task.max_retries=1")
    for step in range(3):
        job.save(step)
        job.send(1, "os.kill(os.getpid(), 9)")
        assert job.resumed_step() == step
        assert job.ask(1, "os.environ['RAFTGRID_NODE']") == nodes[1]
    causes = [it["cause"] for it in job.describe()["goodput"]["restarts"]]
    assert causes == [f"rank 1 on node {nodes[1]}: killed by SIGKILL"] * 3


def test_a_gang_leaves_a_node_on_which_it_fails_at_once(job):
    first, bad = job.launch()
    job.send(1, "sys.exit('no such device')")
    job.attempt += 1
    nodes = [job.ask(rank, "os.environ['RAFTGRID_NODE']") for rank in range(2)]
    assert nodes[0] == first and bad not in nodes


def test_a_notice_reaches_the_ranks_and_not_their_loaders(machines, job):
    nodes = job.launch()
    handler = "import signal; got = []; signal.signal(signal.SIGTERM, lambda *_: got.append(1))"
    job.run(0, "loader = os.fork() or time.sleep(1e6)")
    job.run(0, handler)
    machines.processes[nodes[0]].send_signal(signal.SIGTERM)
    job.run(0, "while not got: time.sleep(0.01)")
    assert job.ask(0, "time.sleep(0.2) or os.waitpid(loader, os.WNOHANG)") == [0, 0]
    job.send(0, "save('out/step-7/model.pt', 7); write('out/step-7/DONE'); sys.exit()")
    assert job.resumed_step() == 7
    machines.processes[nodes[0]].wait()
    machines.start(nodes[0])


def test_a_gang_grows_at_its_next_checkpoint(machines, job):
    machines.grid.run("node", "cordon", "c")
    job.launch("--resizable", nodes="2:3")
    machines.grid.run("node", "uncordon", "c")
    assert job.ask(0, "os.environ['WORLD_SIZE']") == "2"
    job.save(4)
    assert job.resumed_step() == 4
    assert job.ask(0, "os.environ['WORLD_SIZE']") == "3"


@pytest.mark.campaign
def test_a_hang_is_reported_with_its_stacks_and_then_restarts(job):
    nodes = job.launch()
    job.run(1, FLIGHT_RECORDER)
    job.train()
    job.send(0, "time.sleep(1e6)")
    wait_until(lambda: job.describe()["hang"])
    assert not job.describe()["hang"]["restarted"]
    assert job.resumed_step() == 2
    hang = job.describe()["hang"]
    assert hang["restarted"] and "in read_batch" in hang["stacks"], json.dumps(hang)
    assert all(f"rank {rank} on node {node}" in hang["stacks"] for rank, node in enumerate(nodes))
    recording = f"{job.name}/member-1/files/flight-recorder-1"
    job.grid.run("artifact", "get", recording, job.folder / "dump")
    assert recording in hang["stacks"] and (job.folder / "dump").stat().st_size == 10**6


@pytest.mark.campaign
def test_ranks_that_wait_for_a_busy_one_do_not_hang(job):
    job.launch()
    job.train()
    job.run(0, "end = time.time() + 90\nwhile time.time() < end: time.sleep(0.001)")
    assert job.describe()["hang"] is None


@pytest.mark.campaign
def test_an_idle_machine_has_the_data_and_packages_of_a_gang_in_advance(lab, tmp_path):
    machines = lab.found("a", "b", "c")
    first = machines[0]
    (first.home / "text").mkdir()
    (first.home / "text/rows-of-the-gang").write_text("rows")
    first.run("artifact", "push", "text", "text")
    (first.home / "code").mkdir()
    (first.home / "code/train.py").write_text(SAVES_ONCE)
    (first.home / "code/greeter-1-py3-none-any.whl").write_bytes(wheel("greeter-1"))
    (first.home / "code/requirements.txt").write_text("--no-index\n--find-links .\ngreeter\n")
    job = ["--detach", "--nnodes=2", "--checkpoints=out", "--checkpoint-marker=DONE"]
    first.run("torchrun", *job, "--input=text=text", "code/train.py")
    needs = ["inputs/**/rows-of-the-gang", "site-packages/greeter"]
    wait_until(lambda: all(list(it.folder.rglob(need)) for it in machines for need in needs))
    assert [task["attempt"] for task in first.json("job", "describe", "train")["tasks"]] == [1, 1]

    busy = {task["node"] for task in first.json("job", "describe", "train")["tasks"]}
    (standby,) = (it for it in machines if it.home.name not in busy)
    access = json.loads((first.folder / "access.json").read_text())
    epoch = first.json("task", "describe", "train/member-0")["lease_epoch"]
    access["token"] = token_of_attempt(standby, "train/member-0", epoch)
    (first.home / "standby.json").write_text(json.dumps(access))
    assert first.json("--access", "standby.json", "whoami")["role"] == "reader"


def token_of_attempt(machine, task, epoch):
    """Signs it as the machine's worker does."""
    token = json.loads((machine.folder / "worker/identity.json").read_text())["token"]
    key = hashlib.sha256(token.encode()).digest()
    mac = hmac.new(key, f"{epoch}.{task}".encode(), "sha256").hexdigest()
    return f"rgt_{key[:8].hex()}.{epoch}.{mac}.{task}"
