"""Secrets, inputs, packages, sites and stops, on a cluster of real processes."""

import os
import subprocess
import sys
import textwrap
import zipfile

import pytest
from dev_cluster import wait_until
from fake_nvml import DRIVER_NOT_LOADED, FakeNvml, card

pytestmark = pytest.mark.processes

AT_A_SITE = """
    import os, numpy as np, raftgrid
    job = raftgrid.init()
    job.init_model({"w": np.zeros(2, np.float32)}, optimizer=raftgrid.SGD(lr=0.1))
    for step in job.rounds():
        with open(job.config["steps"], "a") as file:
            print(job.node_id, step.shard, file=file)
        step.push({"w": np.ones(2, np.float32)})
"""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(textwrap.dedent(text))
    return path


def test_a_secret_reaches_its_task_and_no_file_of_the_cluster(shared_cluster, tmp_path):
    grid = shared_cluster
    value = os.urandom(12).hex()
    task = ["task", "run", "--secret", "KEY", "--", "sh", "-c", "echo $KEY; echo $KEY | tr a-f A-F"]
    assert 'secret "KEY" does not exist' in grid.run(*task, check=False).stderr
    subprocess.run(grid.command("secret", "put", "KEY"), input=f"{value}\n", text=True, check=True)
    printed = grid.run(*task).stdout
    assert value.upper() in printed and value not in printed
    assert [it["secret"] for it in grid.json("secret", "ls")] == ["KEY"]
    found = subprocess.run(
        ["grep", "-rl", value, grid.folder], capture_output=True, text=True, check=False
    )
    assert found.stdout == ""


def test_a_rerun_reads_its_own_outputs_and_a_folder_travels_by_content(cluster, tmp_path):
    grid = cluster(workers=1)
    write(tmp_path / "job/data/part/rows", "7")
    write(tmp_path / "job/data/part/.env", "secret")
    job = """
        name = "first"
        type = "dag"
        [dag.make]
        type = "command"
        command.argv = [
            "sh",
            "-c",
            "echo $RAFTGRID_JOB $(find $RAFTGRID_INPUTS/data/ -type f | xargs cat) >table",
        ]
        command.inputs.data = "./data"
        task.outputs = ["table"]
        [dag.use]
        type = "command"
        depends_on = ["make"]
        command.argv = ["sh", "-c", "cat $RAFTGRID_INPUTS/table"]
        command.inputs.table = "make/outputs/table"
    """
    path = write(tmp_path / "job/job.toml", job)
    grid.run("job", "submit", path, "--wait")
    grid.run("job", "rerun", "first", "--name", "again", "--wait")
    assert grid.run("task", "logs", "again/use").stdout == "again 7\n"
    os.utime(tmp_path / "job/data/part/rows", (1, 1))
    grid.run("job", "submit", path, "--name", "third", "--wait")
    assert [it["kind"] for it in grid.json("artifact", "ls")].count("folder") == 1


def test_all_tasks_of_a_job_get_the_packages_that_the_first_has_resolved(cluster, tmp_path):
    grid = cluster(workers=1, slots=1)
    index = tmp_path / "index"

    def wheel(folder, version):
        folder.mkdir(exist_ok=True)
        with zipfile.ZipFile(folder / f"moving-{version}-py3-none-any.whl", "w") as file:
            file.writestr("moving.py", f"VERSION = {version}")
            info = f"moving-{version}.dist-info"
            file.writestr(
                f"{info}/METADATA", f"Metadata-Version: 2.1\nName: moving\nVersion: {version}\n"
            )
            file.writestr(
                f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
            )
            file.writestr(f"{info}/RECORD", "")

    wheel(index, 1)
    wheel(tmp_path / "later", 2)
    # A new version appears, and the next task needs a new environment.
    show = "python -c 'import moving; print(moving.VERSION)'"
    line = f"{show}; cp {tmp_path}/later/* {index}; rm $VIRTUAL_ENV/raftgrid-complete"
    requirements = f'task.requirements=["--no-index", "--find-links {index}", "moving"]'
    for name, version in (("old", "1"), ("new", "2")):
        flags = ["--name", name, "--type", "command", "--array", 2, "--set", requirements, "--wait"]
        grid.run("job", "submit", *flags, "--", "sh", "-c", line)
        assert [
            grid.run("task", "logs", f"{name}/{index}").stdout.split()[-1] for index in (0, 1)
        ] == [version] * 2


def test_a_folder_with_a_lock_file_gets_its_own_environment(shared_cluster, tmp_path):
    grid = shared_cluster
    folder = tmp_path / "job"
    write(
        folder / "pyproject.toml",
        "[project]\nname = 'mine'\nversion = '1'\nrequires-python = '>=3.9'\n",
    )
    subprocess.run([sys.executable, "-m", "uv", "lock", "--offline"], cwd=folder, check=True)
    script = write(
        folder / "a.py", "import os, sys; print(os.environ['VIRTUAL_ENV'] == sys.prefix)"
    )
    done = grid.run("task", "run", "python", script)
    assert done.stdout.endswith("True\n") and "packages of its uv.lock" in done.stderr


def test_a_shard_stays_at_its_site_and_rounds_go_on_without_one(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    steps = tmp_path / "steps"
    worker(grid, "north", "--label", "site=north")
    south = worker(grid, "south", "--label", "site=south")
    script = write(tmp_path / "job/train.py", AT_A_SITE)
    flags = ["--shards", 2, "--trainers", 2, "--rounds", 5, "--sites", "north,south", "--verify", 1]
    flags += ["--set", f"train.config.steps={steps}", "--watch"]
    grid.run("train", script, "--name", "both", *flags)
    south.terminate()
    south.wait()
    grid.run("train", script, "--name", "one", "--min-contributions", 1, *flags)
    assert set(steps.read_text().splitlines()) == {"north 0", "south 1"}
    assert [grid.json("job", "audit", name)["rounds_by_absence"] for name in ("both", "one")] == [
        0,
        5,
    ]


def test_a_job_with_a_mistyped_site_is_warned_and_gives_way(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    for site in ("north", "south"):
        worker(grid, site, "--label", f"site={site}", "--slots", "1")
    script = write(tmp_path / "job/train.py", AT_A_SITE)
    flags = [
        "--shards",
        2,
        "--trainers",
        2,
        "--rounds",
        2,
        "--set",
        f"train.config.steps={tmp_path}/steps",
    ]
    assert (
        "suoth"
        in grid.run("train", script, "--name", "typo", "--sites", "north,suoth", *flags).stderr
    )
    grid.run("train", script, "--name", "good", "--sites", "north,south", *flags, "--watch")
    assert "suoth" in grid.json("job", "describe", "typo")["waits"]


def test_a_file_that_came_with_the_folder_is_no_output(shared_cluster, tmp_path):
    grid = shared_cluster
    write(tmp_path / "job/model.pt", "old")
    for name, is_written in (("model.pt", True), ("modle.pt", False)):
        script = write(tmp_path / "job/a.py", f"open('{name}', 'w').write('old')")
        done = grid.run("task", "run", "--outputs", "model.pt", "python", script, check=False)
        assert (done.returncode == 0) == is_written, done.stderr


def test_a_site_runs_only_the_code_that_its_owner_has_listed(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    accepted = write(tmp_path / "accepted", "")
    worker(grid, "clinic", "--accept-code", accepted)
    grid.run(
        "task",
        "run",
        "--detach",
        "--id",
        "a",
        "--require",
        "node=clinic",
        "--",
        "touch",
        tmp_path / "ran",
    )
    wait_until(lambda: "does not accept the code" in grid.run("task", "describe", "a").stdout)
    assert not (tmp_path / "ran").exists()
    accepted.write_text(grid.run("task", "describe", "a").stdout.split("accept the code ")[1][:64])
    wait_until((tmp_path / "ran").exists)


def test_should_stop_lets_a_script_save_at_a_notice(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    spot = worker(grid, "spot", "--notice-file", tmp_path / "notice", "--stop-grace", "10m")
    script = f"""
        import pathlib, time, raftgrid
        job = raftgrid.init()
        while not job.should_stop:
            pathlib.Path("{tmp_path}/notice").touch()
            time.sleep(0.01)
        pathlib.Path("saved").write_text("all")
    """
    script = write(tmp_path / "job/a.py", script)
    grid.run(
        "task",
        "run",
        "--detach",
        "--id",
        "a",
        "--require",
        "node=spot",
        "--outputs",
        "saved",
        "python",
        script,
    )
    assert spot.wait() == 75
    assert grid.json("artifact", "describe", "a/outputs/saved")["bytes"] == 3
    assert grid.json("task", "describe", "a")["status"] == "pending"


def test_a_job_has_failed_after_its_time_limit_or_without_its_output(shared_cluster, tmp_path):
    grid = shared_cluster
    limit = ["--set", "task.run_timeout=1s", "--set", "task.max_retries=0"]
    grid.run(
        "job",
        "submit",
        "--name",
        "slow",
        "--type",
        "command",
        *limit,
        "--wait",
        "--",
        "sleep",
        600,
        check=False,
    )
    assert grid.json("job", "describe", "slow")["phase"] == "failed"
    script = write(tmp_path / "job/train.py", AT_A_SITE)
    flags = [
        "--shards",
        1,
        "--trainers",
        1,
        "--rounds",
        1,
        "--set",
        f"train.config.steps={tmp_path}/steps",
    ]
    done = grid.run(
        "train", script, "--name", "a", *flags, "--outputs", "model.pt", "--watch", check=False
    )
    assert done.returncode != 0 and "no task has stored the output model.pt" in done.stderr
    assert grid.json("job", "describe", "a")["phase"] == "failed"


def test_a_trainer_that_is_lost_after_the_last_round_still_stores_its_output(cluster, tmp_path):
    grid = cluster(workers=2)
    mark = tmp_path / "mark"
    after = f"""
    if not os.path.exists("{mark}"):
        open("{mark}", "w").close()
        os.kill(os.getppid(), 9)
        os.kill(os.getpid(), 9)
    open("final", "w").write(str(job.load_final()["w"]))
    """
    script = write(tmp_path / "job/train.py", AT_A_SITE + after)
    flags = [
        "--shards",
        1,
        "--trainers",
        1,
        "--rounds",
        2,
        "--set",
        f"train.config.steps={tmp_path}/steps",
    ]
    grid.run("train", script, "--name", "a", *flags, "--outputs", "final", "--watch")
    grid.run("artifact", "get", "a/outputs/final", tmp_path / "final")
    assert (tmp_path / "final").read_text() == "[-0.2 -0.2]"


BUSY = """
import os, sys, time
held = b"x" * (200 << 20)
os.fork()  # its child shares these pages
while time.process_time() < 1:
    pass
while not os.path.exists(sys.argv[1]):
    time.sleep(0.1)
"""


def test_a_task_shows_what_it_uses_and_its_group_is_charged(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    cards = card("GPU-a", percent=90, used_mib=1024), card("GPU-b", percent=50, used_mib=2048)
    worker(grid, "desk", **FakeNvml(tmp_path / "driver", *cards).variables)
    grid.run(
        "task",
        "run",
        "-d",
        "--id",
        "busy",
        "--gpus",
        2,
        "--",
        sys.executable,
        "-c",
        BUSY,
        tmp_path / "stop",
    )

    def has_all_samples():
        uses = grid.json("task", "describe", "busy")["uses"] or {}
        return uses.get("gpu_percent") and uses["cpu_ms"] >= 1900

    wait_until(has_all_samples)
    assert "Large, 0 free" in grid.run("node", "ls").stdout
    (tmp_path / "stop").touch()
    wait_until(lambda: grid.json("task", "describe", "busy")["status"] == "completed")
    uses = grid.json("task", "describe", "busy")["uses"]
    assert (uses["gpu_mean_percent"], uses["gpu_memory_peak_bytes"]) == (70, 3 << 30)
    assert 200 << 20 < uses["memory_peak_bytes"] < 300 << 20
    assert (
        "GPU load 70 %, up to 3.00 GiB of GPU memory" in grid.run("task", "describe", "busy").stdout
    )
    (shared,) = grid.json("usage")
    assert (
        shared["gpu_hours"] == pytest.approx(2 * shared["task_hours"]) and shared["task_hours"] > 0
    )
    assert shared["core_hours_used"] * 3_600_000 == pytest.approx(uses["cpu_ms"], abs=2)


def test_a_worker_offers_the_gpus_that_it_was_given_when_their_driver_appears(
    cluster, worker, tmp_path
):
    grid = cluster(workers=1)
    driver = FakeNvml(tmp_path / "driver", error=DRIVER_NOT_LOADED)
    variables = {**driver.variables, "CUDA_VISIBLE_DEVICES": "GPU-b,GPU-c"}
    worker(grid, "desk", "--memory", "1GiB", **variables)
    driver.set(card("GPU-a"), card("GPU-b", "Small", 2048), card("GPU-c"))
    task = ["--gpus", 1, "--require", "gpu_memory_bytes>=40GiB", "printenv", "CUDA_VISIBLE_DEVICES"]
    assert grid.run("task", "run", *task).stdout == "2\n"
    assert grid.json("node", "describe", "desk")["memory_bytes"] == 1 << 30
