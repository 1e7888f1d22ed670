"""Workers on the machines of clouds and of Slurm."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from dev_cluster import wait_until
from mock_server import serving

pytestmark = pytest.mark.processes

DEPLOY = Path(__file__).parents[2] / "scripts/deploy"


@pytest.fixture
def aws():
    """A metadata service. `status` is its answer to the question for a notice."""
    state = {"status": 404}
    with serving(lambda path: (200 if "token" in path else state["status"], b"{}")) as url:
        state["flags"] = ["--cloud-provider", "aws", "--metadata-url", url]
        yield state


def test_a_worker_stays_without_tasks_while_a_notice_stands(shared_cluster, worker, aws):
    grid = shared_cluster

    def task():
        return grid.json("task", "describe", "spot")

    def problem():
        return grid.json("node", "describe", "spot")["problem"]

    grid.run("task", "run", "-d", "--id", "spot", "--require", "node=spot", "--", "sleep", 600)
    aws["status"] = 200
    spot = worker(grid, "spot", *aws["flags"])
    wait_until(lambda: "its machine will end" in (problem() or ""))
    assert task()["attempt"] == 0
    aws["status"] = 404
    wait_until(lambda: task()["status"] == "running")
    aws["status"] = 200
    wait_until(lambda: task()["status"] == "pending")
    assert spot.poll() is None
    spot.terminate()
    assert spot.wait() == 75
    assert "recover_on_exit_codes: [75]" in (DEPLOY / "skypilot/worker.yaml").read_text()


def test_the_doctor_names_a_worker_that_would_miss_notices(shared_cluster, worker, aws):
    aws["status"] = 401
    worker(shared_cluster, "pod", *aws["flags"])
    wait_until(lambda: "hop limit" in shared_cluster.run("cluster", "doctor", check=False).stdout)


def test_an_idle_worker_stays_for_a_gang_that_lacks_a_member(shared_cluster, worker):
    grid = shared_cluster
    grid.run("task", "run", "-d", "--id", "pair", "--gang", 2, "--require", "batch", "true")
    flags = ["--slots", "1", "--exit-when-idle", "5s"]
    first = worker(grid, "first", *flags, "--label", "batch=1")
    # It starts later, so the first one has been idle for longer.
    assert worker(grid, "unwanted", *flags).wait() == 0
    assert first.poll() is None
    worker(grid, "second", *flags, "--label", "batch=2")
    assert first.wait() == 0
    assert grid.json("job", "describe", "pair")["phase"] == "completed"


def test_a_batch_job_keeps_its_variables_and_lets_slurm_end_it(tmp_path):
    stand_in = tmp_path / "workerd"
    stand_in.write_text(
        '#!/bin/sh\necho "$TOKENIZERS_PARALLELISM $HF_TOKEN"\n'
        'until [ -e "$6" ]; do sleep 0.05; done\nexit 75\n'
    )
    # The script calls it while it waits for its end.
    (tmp_path / "sleep").write_text('#!/bin/sh\n[ "$1" = 1 ] && echo waits\nexec /bin/sleep 0.05\n')
    for name in ("workerd", "sleep"):
        (tmp_path / name).chmod(0o755)
    variables = {"TOKENIZERS_PARALLELISM": "false", "HF_TOKEN": "t", "SLURM_JOB_ID": "1"}
    variables["PATH"] = f"{tmp_path}:{os.environ['PATH']}"
    command = ["bash", DEPLOY / "slurm/worker.sh", "join.json", "--pass-env", "HF_TOKEN"]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as job:
        first = job.stdout.readline()
        job.send_signal(signal.SIGUSR1)
        second = job.stdout.readline()
        job.terminate()
        assert (first, second, job.wait()) == ("false t\n", "waits\n", 75)
