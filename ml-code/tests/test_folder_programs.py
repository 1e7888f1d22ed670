"""The random programs of the folder simulator, on real workers that lose their disks."""

import json
import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest
from dev_cluster import BIN, wait_until
from folder_program import run_on_one_disk, tags_in
from machines import Machines, require_mounts

pytestmark = [pytest.mark.processes, pytest.mark.campaign]

FIRST_SEED = int(os.environ.get("RAFTGRID_TEST_SEED", "1"))
SEEDS = int(os.environ.get("RAFTGRID_FOLDER_PROGRAMS", "20"))


def checkpoints(folder):
    return {top.name: tags_in(top) for top in folder.iterdir() if top.name != "train.log"}


def check_is_one_save(tags, files):
    assert len({(step, attempt) for step, attempt, _ in tags.values()}) == 1, tags
    assert len(tags) == files, tags


def submit(grid, program, folder):
    for name in "code", "meeting":
        (folder / name).mkdir()
    (folder / "program.json").write_text(json.dumps(program))
    script = shutil.copy(Path(__file__).with_name("folder_program.py"), folder / "code")
    flags = ["--gang", program["script"]["members"], "--checkpoints", "out"]
    flags += ["--checkpoint-quiet", f"{program['quiet_ms']}ms"]
    flags += ["--checkpoint-marker", program["marker"]] if program["marker"] else []
    words = ["python", script, folder / "program.json", folder / "meeting"]
    grid.run("task", "run", "--detach", "--id", "job", *flags, "--", *words)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_snapshots_and_restarts_have_whole_saves_and_the_result_is_that_of_one_disk(seed, tmp_path):
    require_mounts()
    words = [f"{BIN}/raftgrid-folder-sim", "--seed", str(seed), "--print-program"]
    program = json.loads(subprocess.check_output(words))
    script = program["script"]
    names = [f"m{number}" for number in range(script["members"])]
    run_on_one_disk(program, tmp_path / "shared")
    expected = checkpoints(tmp_path / "shared")
    files = len(next(iter(expected.values())))
    variants = script["members"] - 1 if script["shards"] == "under_one_name" else 0
    machines = Machines(tmp_path, names)
    grid = machines.grid
    try:
        submit(grid, program, tmp_path)
        choices = random.Random(seed)
        wait_until((tmp_path / f"meeting/done-{choices.randrange(2, script['steps'])}").exists)
        machines.replace(choices.choice(names))
        has_completed = grid.run("job", "wait", "job", check=False).returncode == 0
        job = grid.json("job", "describe", "job")
        for snapshot in grid.json("artifact", "ls", "job/checkpoints"):
            target = tmp_path / f"snapshot-{snapshot['artifact']}"
            grid.run("artifact", "get", snapshot["artifact"], target)
            for tags in checkpoints(target).values():
                check_is_one_save(tags, files + variants)
        grid.run("artifact", "get", "job/checkpoints", tmp_path / "result")
    finally:
        machines.stop()
    resumes = tmp_path / "meeting/resumes"
    for member, tags in map(
        json.loads, resumes.read_text().splitlines() if resumes.exists() else []
    ):
        check_is_one_save(tags, files)
        assert not variants or tags["state.pt"][2] == member
    if not has_completed:
        assert script["copies_best"] and "on its own disk" in job["reason"], job
        return
    steps = {top: max(it.values())[0] for top, it in checkpoints(tmp_path / "result").items()}
    shared = {top: max(tags.values())[0] for top, tags in expected.items()}
    # A restart loses the older saves that weren't stored yet, and rotates no others for them.
    assert max(steps.values()) == script["steps"]
    assert all(step == shared.get(top, step) for top, step in steps.items() if top != "best")
