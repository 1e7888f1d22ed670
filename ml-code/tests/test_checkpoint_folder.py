"""A checkpoint folder on real processes, with a program that only writes files.

To show that a save isn't stored, a test waits for the snapshot of a later one, and looks into it.
docs/reference/checkpoints.md has the rules.
"""

import collections
import json
import os
import shutil
import tempfile
from pathlib import Path

import pytest
from conftest import hide_environment
from dev_cluster import wait_until
from machines import Machines, require_mounts
from puppet import files, load

pytestmark = pytest.mark.processes

NEVER_QUIET = ["--checkpoint-quiet", "1h"]
SOON_QUIET = ["--checkpoint-quiet", "100ms"]


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    require_mounts()
    folder = tmp_path_factory.mktemp("machines")
    with pytest.MonkeyPatch.context() as monkeypatch:
        hide_environment(monkeypatch, folder)
        made = Machines(folder)
    yield made
    made.stop()


class Puppets:
    """A job whose members do what the test says."""

    def __init__(self, grid, folder):
        self.grid = grid
        self.folder = folder
        self.name = folder.name.replace("test_", "")
        self.attempt = 1
        self.orders = collections.Counter()

    def start(self, *flags, path="out", gang="2", check=True):
        script = self.folder / "code/puppet.py"
        script.parent.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name("puppet.py"), script)
        job = ["--id", self.name, "--gang", gang, "--max-retries", 5, "--checkpoints", path, *flags]
        program = ["--", "python", script, self.folder]
        return self.grid.run("task", "run", "--detach", *job, *program, check=check)

    def send(self, rank, code):
        """Gives a member of the current attempt its next order."""
        number = self.orders[self.attempt, rank]
        self.orders[self.attempt, rank] += 1
        order = self.folder / f"{self.attempt}-{rank}-{number}.order"
        order.with_suffix(".new").write_text(code)
        order.with_suffix(".new").rename(order)
        return order.with_suffix(".result")

    def run(self, rank, code):
        result = self.send(rank, code)
        wait_until(result.exists)
        return json.loads(result.read_text())

    def ask(self, rank, expression):
        return self.run(rank, f"result = {expression}")

    def crash(self):
        """Lets the program of rank 0 fail, once all have started."""
        self.run(1, "")
        self.send(0, "sys.exit('a bug')")
        self.attempt += 1

    def finish(self, ranks=(0, 1)):
        for rank in ranks:
            self.send(rank, "sys.exit()")
        self.grid.run("job", "wait", self.name)

    def describe(self):
        return self.grid.json("job", "describe", self.name)

    def status(self):
        return self.describe()["checkpoints"]

    def wait_for(self, newest):
        wait_until(lambda: self.status()["newest"] == newest)

    def wait_for_pause(self):
        wait_until(lambda: self.describe()["phase"] == "paused")
        return self.describe()["reason"]

    def fetch(self):
        target = self.folder / f"snapshot-{self.status()['version']}"
        self.grid.run("artifact", "get", f"{self.name}/checkpoints", target)
        return target

    def save_as_trainer(self, step, state="{}"):
        folder = f"out/checkpoint-{step}"
        self.run(0, f"save('{folder}/optimizer.pt', {step}); save('{folder}/rng_state_0.pth', 0)")
        self.run(0, f"write('{folder}/trainer_state.json', {state!r})")
        self.run(1, f"save('{folder}/rng_state_1.pth', 1)")


@pytest.fixture
def job(machines, tmp_path):
    made = Puppets(machines.grid, tmp_path)
    yield made
    machines.grid.run("job", "cancel", made.name, check=False)


@pytest.mark.main
def test_all_files_return_to_the_same_path_after_the_loss_of_all_machines(machines, job):
    job.start(*SOON_QUIET, "--resume-args", "--from {checkpoint}")
    real_path = "os.path.realpath('out')"
    path = job.ask(0, real_path)
    assert job.ask(1, f"[{real_path}, sys.argv[2:], os.path.exists('out')]") == [path, [], False]
    job.save_as_trainer(5)
    assert job.ask(1, "files()") == ["checkpoint-5/rng_state_1.pth"]
    job.wait_for("checkpoint-5")
    machines.replace()
    job.attempt += 1
    for rank in (0, 1):
        assert job.ask(rank, "sys.argv[2:]") == ["--from", f"{path}/checkpoint-5"]
        assert job.ask(rank, "[len(files()), load('out/checkpoint-5/rng_state_1.pth')]") == [4, "1"]
    job.run(0, "write('out/model.bin', 'final')")
    job.finish()
    assert (job.fetch() / "model.bin").read_text() == "final"
    wait_until(lambda: not list(machines.folder.glob("[ab]/raftgrid-job-*")))


def test_a_best_checkpoint_that_only_one_machine_has_gives_a_warning(job):
    job.start(*SOON_QUIET)
    job.save_as_trainer(5, '{"best_model_checkpoint": "out/checkpoint-5"}')
    job.wait_for("checkpoint-5")
    assert "load_best_model_at_end" in job.grid.run("job", "describe", job.name).stdout


def test_a_program_that_does_not_resume_pauses_its_job_until_it_gets_the_arguments(job):
    job.start(*NEVER_QUIET)
    job.run(0, "save('out/last.ckpt', 100)")
    job.wait_for("last.ckpt")
    job.crash()
    job.run(0, "save('out/last.ckpt', 1); load('out/last.ckpt')")
    assert "without reading the restored checkpoint" in job.wait_for_pause()
    job.grid.run("job", "resume", job.name, "--resume-args", "{checkpoint}")
    job.attempt += 1
    assert job.ask(0, "load(sys.argv[2])") == "100"
    job.run(0, "save('out/101.ckpt', 101)")
    job.wait_for("101.ckpt")


def test_a_file_that_is_overwritten_all_the_time_is_stored_whole(job):
    job.start(*NEVER_QUIET)
    loop = "save('out/ckpt.pt', step); print(step, file=log, flush=True); time.sleep(0.3)"
    job.run(0, "os.mkdir('out'); log = open('out/train.log', 'a')")
    job.send(0, f"for step in itertools.count(): {loop}")
    wait_until(lambda: job.status()["version"] >= 4)
    job.grid.run("job", "cancel", job.name)
    wait_until(lambda: all(task["status"] == "failed" for task in job.describe()["tasks"]))
    snapshot = job.fetch()
    assert int(load(snapshot / "ckpt.pt")) >= 4 and files(snapshot) == ["ckpt.pt", "train.log"]
    assert len(job.grid.json("artifact", "ls", f"{job.name}/checkpoints")) == 3


def test_logs_alone_are_not_restored_and_a_save_that_never_ends_is_reported(job):
    job.start(*SOON_QUIET)
    job.run(0, "write('out/runs/events.out.tfevents.1'); write('out/config.json')")
    job.run(0, "os.mkdir('out/step-1'); file = open('out/step-1/model.bin', 'w')")
    # This takes many quiet times, so a snapshot of the logs would have come first.
    wait_until(lambda: "model.bin is open for writing" in job.status()["warning"])
    job.crash()
    assert job.ask(0, "os.path.exists('out')") is False
    assert "started from the beginning" in job.status()["notes"][0]
    wait_until(lambda: "starts from the beginning" in job.grid.run("job", "logs", job.name).stdout)


def test_a_checkpoint_without_the_file_of_one_rank_is_left_out(job):
    job.start(*SOON_QUIET)
    job.run(0, "save('out/checkpoint-9/rng_state_0.pth', 0)")
    job.run(0, "write('out/checkpoint-9/trainer_state.json')")
    job.run(0, "save('out/checkpoint-10/optimizer.pt', 0)")
    job.save_as_trainer(5)
    job.wait_for("checkpoint-5")
    assert os.listdir(job.fetch()) == ["checkpoint-5"]


def test_after_a_kill_a_closed_file_proves_nothing_but_a_declared_save_counts(job):
    job.start(*NEVER_QUIET)
    job.run(1, "")
    job.run(0, "import raftgrid")
    saves = """
with raftgrid.saving('out/step-1') as folder:
    write(folder / 'model.bin')
with raftgrid.saving('out/step-2') as folder:
    write(folder / 'model.bin')
    os.kill(os.getpid(), 9)
"""
    job.send(0, saves)
    job.attempt += 1
    assert job.ask(0, "os.listdir('out')") == ["step-1"]


def test_a_checkpoint_that_rank_0_deletes_goes_from_all_machines(job):
    job.start(*SOON_QUIET)
    job.save_as_trainer(5)
    job.wait_for("checkpoint-5")
    job.crash()
    job.run(0, "import shutil; load('out/checkpoint-5/optimizer.pt')")
    for step in (10, 15):
        job.run(0, f"shutil.rmtree('out/checkpoint-{step - 5}')")
        job.save_as_trainer(step)
        job.wait_for(f"checkpoint-{step}")
        assert os.listdir(job.fetch()) == [f"checkpoint-{step}"]
    wait_until(lambda: job.ask(1, "os.listdir('out')") == ["checkpoint-15"])


def test_one_file_of_several_machines_is_that_of_the_lowest_rank(job):
    job.start(*NEVER_QUIET, path="snapshot.pt")
    job.run(0, "save('snapshot.pt', 'of rank 0')")
    job.run(1, "save('snapshot.pt', 'of rank 1')")
    job.finish()
    assert load(job.fetch()) == "of rank 0"
    assert "lowest rank" in job.status()["notes"][0]


def test_a_failing_start_tries_the_newest_snapshot_twice_and_the_previous_one_once(job):
    job.start(*NEVER_QUIET)
    for step in (1, 2, 3):
        job.run(0, f"save('out/{step}.ckpt', {step})")
        job.wait_for(f"{step}.ckpt")
    given = []
    for _ in range(3):
        job.crash()
        given.append({job.ask(rank, "files()[-1]") for rank in (0, 1)})
    job.crash()
    assert given == [{"3.ckpt"}, {"3.ckpt"}, {"2.ckpt"}]
    assert "a bug" in job.wait_for_pause()


def test_the_number_of_ranks_changes_only_if_the_job_allows_it(job):
    assert "resizable" in job.start(gang="1:2", check=False).stderr
    job.start("--resizable", gang="1:2")


def test_equal_chunks_are_stored_once_and_go_with_their_job(job):
    job.start(*NEVER_QUIET, "--checkpoint-marker", "done")
    job.run(0, "frozen = os.urandom(64 << 20).hex()[: 64 << 20]")
    for step in (1, 2):
        job.run(0, f"write('out/{step}/model', frozen + '{step}'); write('out/{step}/done', '')")
        job.wait_for(str(step))
    job.finish()
    assert (job.fetch() / "2/model").read_text()[64 << 20 :] == "2"

    def sizes():
        own = [it for it in job.grid.json("artifact", "ls") if job.name in "".join(it["names"])]
        chunks = [it for it in own if it["kind"] == "chunk"]
        return sorted(it["bytes"] for it in chunks if it["state"] == "committed")

    assert sizes() == [1, 1, 64 << 20]
    job.grid.run("job", "rm", job.name)
    assert sizes() == []


def test_links_and_the_times_of_folders_are_kept_also_in_an_input(job):
    job.start(*NEVER_QUIET)
    job.run(0, "write('out/logs/a.log'); os.utime('out/logs', (7, 7))")
    job.run(0, "os.symlink(os.path.abspath('out/1.ckpt'), 'out/last.ckpt'); save('out/1.ckpt', 1)")
    job.wait_for("1.ckpt")
    job.crash()
    kept = "[os.stat('out/logs').st_mtime, os.path.islink('out/last.ckpt'), load('out/last.ckpt')]"
    assert job.ask(1, kept) == [7, True, "1"]
    job.finish()
    given = ["--input", f"out={job.name}/checkpoints", "--", "sh", "-c"]
    listed = job.grid.run("task", "run", *given, "cd $RAFTGRID_INPUTS/out && ls -L *.ckpt")
    assert listed.stdout == "1.ckpt\nlast.ckpt\n"


def test_a_file_is_stored_without_room_for_its_copy(tmp_path):
    require_mounts()
    machines = Machines(tmp_path, names=())
    job = Puppets(machines.grid, tmp_path)
    try:
        machines.start("small", size="70m")
        job.start(gang="1")
        job.run(0, "Path('data').write_bytes(bytes(60 << 20))")
        job.run(0, "os.mkdir('out'); Path('out/model.bin').write_bytes(bytes(6 << 20))")
        job.finish(ranks=[0])
        assert (job.fetch() / "model.bin").read_bytes() == bytes(6 << 20)
    finally:
        machines.stop()


def test_an_absolute_folder_on_each_machine_is_restored(machines, job):
    path = machines.disk / "scratch/out"
    job.start(*NEVER_QUIET, path=path)
    job.run(0, f"save('{path}/1.ckpt', 1)")
    job.wait_for("1.ckpt")
    job.run(0, f"write('{path}/2.ckpt', 'torn')")
    job.crash()
    assert [job.ask(rank, f"files('{path}')") for rank in (0, 1)] == [["1.ckpt"]] * 2


def test_shared_storage_is_neither_restored_nor_cleaned(job, tmp_path):
    path = tmp_path / "shared"
    job.start(*NEVER_QUIET, "--resume-args", "{checkpoint}", path=path)
    job.run(1, f"save('{path}/1.ckpt', 1)")
    job.wait_for("1.ckpt")
    job.run(0, f"write('{path}/2.ckpt', 'torn')")
    job.crash()
    assert job.ask(0, "sys.argv[2]") == f"{path}/1.ckpt"
    assert files(path) == ["1.ckpt", "2.ckpt"] and job.status()["notes"] == []


def test_a_torn_save_on_shared_storage_gets_the_stored_files_back(job, tmp_path):
    path = tmp_path / "shared"
    job.start(*NEVER_QUIET, path=path)
    job.run(0, f"save('{path}/last.ckpt', 1)")
    job.wait_for("last.ckpt")
    job.run(0, f"os.truncate('{path}/last.ckpt', 10); write('{path}/step-2/model.bin')")
    job.crash()
    assert job.ask(1, f"load('{path}/last.ckpt')") == "1"
    assert files(path) == ["last.ckpt", "step-2/model.bin"]


def test_a_folder_with_files_of_somebody_else_is_refused_once(job, tmp_path):
    job.start(path=tmp_path / "code", gang="1")
    assert "aren't from this job" in job.grid.run("job", "wait", job.name, check=False).stderr
    assert [task["attempt"] for task in job.describe()["tasks"]] == [1]


def test_members_on_one_machine_share_their_folder(cluster, tmp_path):
    job = Puppets(cluster(workers=2, slots=1), tmp_path)
    job.start(*SOON_QUIET)
    job.save_as_trainer(5)
    job.wait_for("checkpoint-5")
    job.run(1, "save('out/checkpoint-10/rng_state_1.pth', 1)")
    job.crash()
    assert job.ask(1, "[os.listdir('out'), len(files())]") == [["checkpoint-5"], 4]
    job.finish()
    assert job.status()["notes"] == []


@pytest.fixture
def public_folder():
    """Other users can pass through it, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o711)
        yield Path(folder)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_worker_that_is_root_reads_and_writes_as_the_task_s_user(cluster, public_folder, worker):
    grid = cluster(workers=0)
    (public_folder / "private").mkdir(mode=0o700)
    (public_folder / "private/out").mkdir()
    (public_folder / "private/out/secret.pt").write_text("secret")
    own = ["--task-user", "nobody", "--checkpoint-dir", public_folder]
    worker(grid, "root", *own, folder=public_folder, has_python=False)

    def run(name, path, line):
        flags = [
            "--id",
            name,
            "--max-retries",
            1,
            "--checkpoints",
            path,
            "--checkpoint-marker",
            "*",
        ]
        return grid.run("task", "run", *flags, "--", "sh", "-c", line, check=False)

    line = "cat out/a && echo 2 >out/a || { mkdir out; echo 1 >out/a; exit 1; }"
    assert run("honest", "out", line).returncode == 0
    stolen = run("reader", "link/out", f"ln -s {public_folder}/private link")
    planted = run("writer", public_folder / "private/new/out", "true")
    assert "Permission denied" in stolen.stderr and "Permission denied" in planted.stderr
    assert grid.json("task", "describe", "reader")["checkpoints"]["version"] == 0
