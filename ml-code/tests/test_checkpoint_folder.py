"""A checkpoint folder on real processes, with a program that only writes files.

To show that a save isn't stored, a test waits for the snapshot of a later one, and looks into it.
docs/reference/checkpoints.md has the rules.
"""

import collections
import json
import os
import shutil
import tarfile
import tempfile
from pathlib import Path

import pytest
from conftest import hide_environment
from dev_cluster import wait_until
from machines import Machines, require_mounts
from puppet import files, load, write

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

    def chunks(self):
        """Returns the size of each chunk in the cluster, by its id."""
        stored = (it for it in self.grid.json("artifact", "ls") if it["state"] == "committed")
        return {it["artifact"]: it["bytes"] for it in stored if it["kind"] == "chunk"}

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


def test_users_list_and_choose_files_and_fetch_only_what_they_lack(job):
    job.start(*SOON_QUIET)
    job.run(0, "write('out/step-1/weights', 'w' * 5000); write('out/model', 'final')")
    job.run(0, "write('out/config', 'abc'); os.symlink('step-1', 'out/last')")
    job.finish()
    name = f"{job.name}/checkpoints"
    listed = job.grid.json("artifact", "ls", name, "--files")
    sizes = {"config": 3, "last": 0, "model": 5, "step-1/weights": 5000}
    assert {it["path"]: it["bytes"] for it in listed} == sizes
    assert "5,008" in job.grid.run("artifact", "ls", name).stdout

    target = job.folder / "mine"

    def fetched_bytes(*flags):
        return job.grid.json("artifact", "get", name, target, *flags)["fetched_bytes"]

    assert fetched_bytes("--exclude", "step-*", "--exclude", "last") == 8
    assert sorted(os.listdir(target)) == ["config", "model"]
    (target / "notes").write_text("stays")
    (target / "config").write_text("xyz")
    (target / "step-1").symlink_to(job.folder / "code")
    refused = job.grid.run("artifact", "get", name, target, check=False)
    assert "step-1 exists" in refused.stderr and (target / "config").read_text() == "xyz"
    (target / "step-1").unlink()
    assert [fetched_bytes("--include", "last"), fetched_bytes(), fetched_bytes()] == [5000, 3, 0]
    assert sorted(os.listdir(target)) == ["config", "last", "model", "notes", "step-1"]
    assert [len((target / it).read_text()) for it in ("last/weights", "notes")] == [5000, 5]
    assert (target / "config").read_text() == "abc"


def test_a_trainer_that_will_load_another_machine_s_checkpoint_stops_at_its_first_save(job):
    job.start(*SOON_QUIET)
    settings = "pickle.dumps({'load_best_model_at_end': True}, 2)"
    job.run(0, "import pickle; os.makedirs('out/checkpoint-5')")
    job.run(0, f"Path('out/checkpoint-5/training_args.bin').write_bytes({settings})")
    job.save_as_trainer(5)
    assert "--save_on_each_node" in job.wait_for_pause()
    assert job.status()["newest"] == "checkpoint-5"


def test_a_rank_that_reads_what_another_machine_has_replaced_stops_the_job(job):
    job.start(*NEVER_QUIET)
    job.run(0, "save('out/best.ckpt', 1); save('out/1.ckpt', 1)")
    job.wait_for("1.ckpt")
    job.crash()
    job.run(0, "load('out/1.ckpt'); save('out/best.ckpt', 2); save('out/2.ckpt', 2)")
    job.wait_for("2.ckpt")
    job.send(1, "while load('out/best.ckpt'): time.sleep(0.1)")
    assert "member 1 has read best.ckpt" in job.wait_for_pause()


def test_a_folder_that_is_cleared_before_each_save_has_all_shards_after_a_restart(job):
    job.start(*NEVER_QUIET, "--checkpoint-marker", "DONE")
    for step in (1, 2, 3):
        job.run(0, "import shutil; shutil.rmtree('out/last', ignore_errors=True)")
        for rank in (1, 0):
            job.run(rank, f"save('out/last/shard_{rank}.pt', {step})")
        job.run(0, "write('out/last/DONE')")
        wait_until(lambda step=step: job.status()["version"] >= step)
        job.crash()
        assert job.ask(0, "[load(f'out/last/shard_{it}.pt') for it in (0, 1)]") == [str(step)] * 2


def test_a_marker_does_not_accept_the_shard_of_the_next_save(job):
    job.start(*SOON_QUIET, "--checkpoint-marker", "DONE")
    job.run(1, "save('out/last/shard_1.pt', 1); time.sleep(0.2); save('out/last/shard_1.pt', 2)")
    job.run(0, "save('out/last/shard_0.pt', 1); write('out/last/DONE')")
    wait_until(lambda: "are from different saves" in job.status()["warning"])
    job.run(0, "save('out/last/shard_0.pt', 2); write('out/last/DONE')")
    wait_until(lambda: job.status()["version"])
    assert [load(it) for it in job.fetch().glob("last/shard_*")] == ["2", "2"]


def test_what_rank_0_renames_or_copies_has_the_shards_of_all_machines(job):
    job.start(*SOON_QUIET, "--checkpoint-marker", "DONE")
    job.run(0, "import shutil")
    for step in (1, 2):
        for rank in (1, 0):
            job.run(rank, f"save('out/tmp/shard_{rank}.pt', {step})")
        job.run(0, f"write('out/tmp/DONE'); os.rename('out/tmp', 'out/step-{step}')")
        job.wait_for(f"step-{step}")
    job.run(0, "shutil.copytree('out/step-1', 'out/best')")
    job.finish()
    snapshot = job.fetch()
    shards = {str(it.relative_to(snapshot)): load(it) for it in snapshot.rglob("shard_*")}
    steps = {"step-1": "1", "step-2": "2", "best": "1"}
    assert shards == {f"{top}/shard_{it}.pt": steps[top] for top in steps for it in (0, 1)}


def test_a_job_does_not_complete_with_a_copy_that_lacks_a_shard(job):
    job.start(*NEVER_QUIET)
    for rank in (1, 0):
        job.run(rank, f"save('out/step-1/shard_{rank}.pt', 1)")
    job.run(0, "os.system('cp -r out/step-1 out/best')")
    for rank in (0, 1):
        job.send(rank, "sys.exit()")
    assert "without the part that member 1 has" in job.wait_for_pause()


def test_files_that_are_copied_with_their_old_times_stay(job):
    job.start(*SOON_QUIET)
    replace = "shutil.rmtree('out/best', ignore_errors=True); shutil.copytree('new', 'out/best')"
    for step in (1, 2):
        job.run(0, f"import shutil; save('new/{step}.pt', 1); os.utime('new/{step}.pt', (7, 7))")
        job.run(0, f"{replace}; save('out/{step}.ckpt', 1)")
        job.wait_for(f"{step}.ckpt")
        assert job.ask(0, "files('out/best')") == files(job.fetch() / "best") == [f"{step}.pt"]
        job.crash()
        job.run(0, f"load('out/{step}.ckpt')")


def test_a_large_log_and_older_saves_follow_the_newest_one(job):
    job.start(*NEVER_QUIET, "--checkpoint-marker", "DONE")
    job.run(0, "write('out/train.log', 'x' * (9 << 20))")
    job.run(0, "for n in 1, 2, 3: write(f'new/step-{n}/a.bin', str(n) * (5 << 20))")
    job.run(0, "for n in 1, 2, 3: write(f'new/step-{n}/DONE')")
    job.run(0, "os.rename('new', 'out/run')")
    wait_until(lambda: job.status()["version"] == 4)

    def paths(version):
        return job.grid.json("artifact", "describe", f"{job.name}/checkpoints@{version}")["paths"]

    assert "run/step-1" not in paths(2) and "train.log" not in paths(3)
    assert {"run/step-1/a.bin", "train.log"} <= set(paths(4))
    assert job.status()["newest"] == "run/step-3"


def test_a_damaged_snapshot_gives_way_to_the_one_before(machines, job):
    job.start(*NEVER_QUIET)
    for step in (1, 2):
        job.run(0, f"save('out/last.ckpt', '{step}' * {step * 7_001})")
        wait_until(lambda step=step: job.status()["version"] == step)
    size = job.ask(0, "os.path.getsize('out/last.ckpt')")
    [chunk] = (name for name, bytes_ in job.chunks().items() if bytes_ == size)
    for fragment in machines.folder.glob(f"cluster/**/blobs/{chunk}/*"):
        fragment.write_bytes(b"X" + fragment.read_bytes()[1:])
    machines.replace()
    job.attempt += 2
    assert job.ask(1, "load('out/last.ckpt')[0]") == "1"
    assert "@2 is damaged" in job.status()["notes"][0]


def test_the_output_of_a_gang_has_the_files_of_all_members(job):
    job.start("--outputs", "final", "--outputs", "score")
    for rank in (0, 1):
        job.run(
            rank, f"write('final/part-{rank}'); write('final/config'); write('score', '{rank}')"
        )
        job.run(rank, f"write('final/state', '{rank}'); write('out/model')")
    job.finish()
    job.grid.run("artifact", "get", f"{job.name}/outputs/final.tar", job.folder / "final.tar")
    with tarfile.open(job.folder / "final.tar") as archive:
        names = sorted(Path(it.name).name for it in archive if it.isfile())
    assert names == ["config", "part-0", "part-1", "state", "state.rank-1"]
    for name, text in ("score", "0"), ("score.rank-1", "1"):
        job.grid.run("artifact", "get", f"{job.name}/outputs/{name}", job.folder / name)
        assert (job.folder / name).read_text() == text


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


def test_a_member_gets_only_its_part_of_old_checkpoints_and_they_still_move_whole(job):
    job.start(*SOON_QUIET)
    for step in (1, 2, 3, 4):
        job.save_as_trainer(step, '{"best_model_checkpoint": "out/checkpoint-3"}')
        job.wait_for(f"checkpoint-{step}")
    job.crash()
    counts = "[len(files(f'out/checkpoint-{step}')) for step in (1, 2, 3, 4)]"
    assert [job.ask(rank, counts) for rank in (0, 1)] == [[3, 3, 4, 4], [1, 1, 4, 4]]
    job.run(0, "load('out/checkpoint-4/optimizer.pt'); os.rename('out/checkpoint-1', 'out/first')")
    job.run(0, "import shutil; shutil.rmtree('out/checkpoint-2')")
    job.save_as_trainer(5)
    job.finish()
    stored = job.fetch()
    counts = {it.name: len(files(it)) for it in stored.iterdir()}
    assert counts == {"first": 4, "checkpoint-3": 4, "checkpoint-4": 4, "checkpoint-5": 4}


def test_each_rank_gets_its_own_version_of_a_file_back(machines, job):
    job.start(*NEVER_QUIET, path="snapshot.pt")
    for rank in (0, 1):
        job.run(rank, f"save('snapshot.pt', 'of rank {rank}')")
    job.finish()
    fetched = job.fetch()
    assert [load(fetched), load(f"{fetched}.rank-1")] == ["of rank 0", "of rank 1"]
    job.grid.run("job", "resume", job.name)
    job.attempt += 1
    assert [job.ask(rank, "load('snapshot.pt')") for rank in (0, 1)] == ["of rank 0", "of rank 1"]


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
    before = job.chunks()
    job.start(*NEVER_QUIET, "--checkpoint-marker", "done")
    job.run(0, "frozen = os.urandom(64 << 20).hex()[: 64 << 20]")
    for step in (1, 2):
        job.run(0, f"write('out/{step}/model', frozen + '{step}'); write('out/{step}/done', '')")
        job.wait_for(str(step))
    job.finish()
    assert (job.fetch() / "2/model").read_text()[64 << 20 :] == "2"

    def stored_bytes():
        return sum(size for name, size in job.chunks().items() if name not in before)

    assert 64 << 20 < stored_bytes() < 65 << 20
    job.grid.run("job", "rm", job.name)
    wait_until(lambda: stored_bytes() == 0)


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


def test_a_resume_leaves_the_files_of_people_and_what_they_have_deleted(job, tmp_path):
    path = tmp_path / "runs"
    job.start(*NEVER_QUIET, "--resume-args", "{checkpoint}", path=path, gang="1")
    job.run(0, f"save('{path}/1.ckpt', 1); save('{path}/2.ckpt', 2)")
    job.finish(ranks=[0])
    (path / "2.ckpt").unlink()
    for name in "notes.md", "export/model.onnx":
        write(path / name)
    job.grid.run("job", "resume", job.name)
    job.attempt += 1
    assert job.ask(0, "sys.argv[2]") == f"{path}/1.ckpt"
    assert files(path) == ["1.ckpt", "export/model.onnx", "notes.md"]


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


def test_members_on_one_machine_have_their_own_folders(cluster, tmp_path):
    job = Puppets(cluster(workers=2, slots=1), tmp_path)
    job.start(*SOON_QUIET)
    job.run(0, "write('data.bin')")
    assert job.ask(1, "os.path.exists('data.bin')") is False
    assert job.ask(0, "os.getcwd()").endswith("/code")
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
