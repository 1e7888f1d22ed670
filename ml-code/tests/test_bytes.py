"""How the bytes of checkpoints and data sets move between real processes, and what that costs.

The verdicts count bytes. `make bench-bytes` measures times.
"""

import contextlib
import hashlib
import os
import re
from pathlib import Path

import pytest
from conftest import hide_environment
from dev_cluster import wait_until
from machines import Machines, require_mounts
from puppet import files, write
from test_checkpoint_folder import NEVER_QUIET, Puppets

pytestmark = pytest.mark.processes

MB = 1_000_000
MARKED = [*NEVER_QUIET, "--checkpoint-marker", "DONE"]
HELPERS = """
import hashlib, shutil

def write_shards(folder, count, size):
    os.makedirs(folder, exist_ok=True)
    paths = [Path(folder, f"shard-{os.environ['RANK']}-{it}.bin") for it in range(count)]
    for path in paths:
        path.write_bytes(os.urandom(size))
    return digests(paths)

def digests(paths):
    return {it.name: hashlib.sha256(it.read_bytes()).hexdigest() for it in paths}
"""


def campaign(*values):
    return pytest.param(*values, marks=pytest.mark.campaign)


class Savers(Puppets):
    """Members that save shards of random bytes. Shards are compared by their digests."""

    def save(self, step, ranks, size, count=1):
        """Returns the shards once they are stored."""
        shards = {}
        for rank in range(ranks):
            order = f"{HELPERS}result = write_shards('out/step-{step}', {count}, {size})"
            shards |= self.run(rank, order)
        self.run(0, f"write('out/step-{step}/DONE')")
        self.wait_for(f"step-{step}")
        return shards

    def shards(self, rank, step):
        return self.run(rank, f"{HELPERS}result = digests(Path('out/step-{step}').glob('*.bin'))")

    def nodes(self, ranks):
        return [self.ask(rank, "os.environ['RAFTGRID_NODE']") for rank in range(ranks)]


def shards_in(folder):
    return {it.name: hashlib.sha256(it.read_bytes()).hexdigest() for it in folder.glob("*.bin")}


def replicas(grid):
    return [node for node in grid.json("dev", "status")["nodes"] if node["endpoint"]]


def counted(grid, *metrics):
    """Returns the sum of these counters on all replicas."""
    names = tuple(f"raftgrid_{metric}_total" for metric in metrics)
    pages = [grid.json("--endpoints", it["endpoint"], "debug", "stats") for it in replicas(grid)]
    return sum(page[name] for page in pages for name in page if name.startswith(names))


def blob_sizes(grid):
    sizes = {}
    for blobs in grid.folder.glob("*/**/blobs"):
        for folder, _, names in os.walk(blobs):
            for path in (Path(folder, name) for name in names):
                with contextlib.suppress(FileNotFoundError):  # a replica has deleted it
                    sizes[path] = path.stat().st_size
    return sizes


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    require_mounts()
    folder = tmp_path_factory.mktemp("machines")
    with pytest.MonkeyPatch.context() as monkeypatch:
        hide_environment(monkeypatch, folder)
        made = Machines(folder, names=("a", "b", "c"))
    yield made
    made.stop()


@pytest.fixture
def job(machines, tmp_path):
    made = Savers(machines.grid, tmp_path)
    yield made
    machines.grid.run("job", "cancel", made.name, check=False)


@pytest.mark.parametrize("count", [10_000, campaign(100_000)])
def test_many_files_of_a_gang_are_stored(job, count):
    job.start(*MARKED)
    shards = job.save(1, ranks=2, size=100, count=count // 2)
    job.finish()
    assert len(shards) == count and shards_in(job.fetch() / "step-1") == shards


@pytest.mark.parametrize("saves, count", [(10, 120), campaign(200, 4)])
def test_twice_the_saves_cost_twice_the_bytes(cluster, tmp_path, saves, count):
    grid = cluster(workers=2, slots=1)
    job = Savers(grid, tmp_path)
    job.start(*MARKED)
    job.nodes(2)

    def costs():
        """What the members report to each other passes through the log of Raft."""
        sent = counted(grid, "upload_bytes", "fragment_bytes", "peer_bytes_sent")
        return sent, sum(blob_sizes(grid).values())

    readings = [costs()]
    for step in range(1, saves + 1):
        job.save(step, ranks=2, size=100, count=count)
        if step in (saves // 2, saves):
            readings.append(costs())
    # The files are so small that their lists dominate. Whole lists would cost four times as much.
    for before, half, whole in zip(*readings):
        assert saves * count * 100 < half - before and whole - before < 2.75 * (half - before)


@pytest.mark.parametrize("size", [6 * MB, campaign(200 * MB)])
def test_survivors_keep_their_places_and_share_their_shards(machines, job, size):
    job.start(*MARKED, gang="3")
    lost, *survivors = job.nodes(3)
    shards = job.save(1, ranks=3, size=size)
    before = counted(job.grid, "download_bytes")
    # Its name is the last one, so the order of nodes alone would give it the last rank.
    spare = f"spare-{size}"
    machines.start(spare)
    machines.kill([lost])
    try:
        job.attempt += 1
        assert job.nodes(3) == [spare, *survivors]
        assert [job.shards(rank, 1) for rank in range(3)] == [shards] * 3
        # The members lack seven shards together, and only the replicas have the lost one.
        assert size <= counted(job.grid, "download_bytes") - before < 3.5 * size
    finally:
        job.grid.run("node", "cordon", spare)
        machines.start(lost)


@pytest.mark.parametrize("size", [40 * MB, campaign(400 * MB)])
def test_two_replicas_of_three_store_and_restore(machines, job, size):
    job.start(*MARKED)
    nodes = job.nodes(2)
    leader = job.grid.leader()
    dead = next(it["name"] for it in replicas(job.grid) if it["name"] != leader)
    job.grid.run("dev", "kill", dead)
    try:
        shards = job.save(1, ranks=2, size=size // 2)
        machines.replace(*nodes)
        job.attempt += 1
        assert [job.shards(rank, 1) for rank in range(2)] == [shards] * 2
    finally:
        job.grid.run("dev", "restart", dead)


def test_a_damaged_fragment_never_gives_a_wrong_file(cluster, tmp_path):
    grid = cluster(workers=1, slots=1)
    job = Savers(grid, tmp_path)
    job.start(*MARKED, gang="1")
    shards = job.save(1, ranks=1, size=3 * MB)
    job.finish(ranks=[0])

    def fragments():
        return [path for path, size in blob_sizes(grid).items() if size > MB]

    def fetch_with_damage(paths, target, *flags):
        intact = {path: path.read_bytes() for path in paths}
        for path, data in intact.items():
            path.write_bytes(data[:5_000] + bytes(100) + data[5_100:])
        done = grid.run(*flags, "artifact", "get", f"{job.name}/checkpoints", target, check=False)
        for path, data in intact.items():
            with contextlib.suppress(FileNotFoundError):  # a repair is replacing it
                path.write_bytes(data)
        return done

    wait_until(lambda: len(fragments()) >= 3)
    for number, fragment in enumerate(fragments()):
        done = fetch_with_damage([fragment], tmp_path / f"one-{number}")
        assert done.returncode == 0, done.stderr
        assert shards_in(tmp_path / f"one-{number}/step-1") == shards
        wait_until(lambda: len(fragments()) >= 3)
    # Each read is repeated until its time is up.
    done = fetch_with_damage(fragments(), tmp_path / "all", "--timeout", "2s")
    assert done.returncode != 0 and re.search(r"damaged|chunk \d+", done.stderr), done.stderr
    assert shards_in(tmp_path / "all/step-1") == {}


def test_every_second_checkpoint_stays_after_its_deletion(job):
    job.start(*MARKED, "--checkpoint-keep-every", 2)
    shards = {}
    for step in range(1, 8):
        shards[step] = job.save(step, ranks=2, size=1_000)
        job.run(0, f"shutil.rmtree('out/step-{step - 1}', ignore_errors=True)")
    job.finish()
    name = f"{job.name}/kept-checkpoints"
    assert len(job.grid.json("artifact", "ls", name)) == 3
    for version, step in enumerate((2, 4, 6), 1):
        target = job.folder / f"kept-{version}"
        job.grid.run("artifact", "get", f"{name}@{version}", target)
        assert shards_in(target / f"step-{step}") == shards[step]


def test_a_gang_fetches_a_pushed_folder_once_and_finds_it_at_its_path(job):
    source = job.folder / "text"
    write(source / "train.txt", "to be")
    write(source / "more/val.txt", "or not")
    write(source / "more/test.txt", os.urandom(MB).hex())
    job.grid.run("artifact", "push", source, "shakespeare")
    before = counted(job.grid, "download_bytes")
    job.start(*MARKED, "--input", "data/text=shakespeare")
    for rank in (0, 1):
        assert job.ask(rank, "files('data/text/')") == files(source)
        assert job.ask(rank, "Path('data/text/more/val.txt').read_text()") == "or not"
    assert 2 * MB <= counted(job.grid, "download_bytes") - before < 3 * MB
