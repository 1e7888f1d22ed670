"""Cards that can't train, on real processes with a stand-in for the driver."""

import fake_nvml
import pytest
from dev_cluster import wait_until
from fake_nvml import FakeNvml, card

pytestmark = pytest.mark.processes

UNUSABLE = {
    "needs a reset": {"state_error": fake_nvml.RESET_REQUIRED},
    "uncorrectable ECC errors": {"ecc_errors": 12},
    "can't be repaired": {fake_nvml.REMAP_FAILURE: 1},
    "reset to repair": {fake_nvml.REMAP_PENDING: 1},
    "a reset or a reboot": {fake_nvml.RECOVERY_ACTION: 2},
    "outside of raftgrid": {"compute_mib": 9000, "used_mib": 9000},
    "MIG": {"mig": 1},
    "Prohibited": {"compute_mode": 2},
    "display": {"name": "NVIDIA DGX Display", "mib": 4096},
    "fallen off the bus": {"open_error": fake_nvml.GPU_IS_LOST},
}
# The first card fails when the test says so.
FAILS_ON_CARD_0 = """
echo $CUDA_VISIBLE_DEVICES >>"$0/starts"
[ $CUDA_VISIBLE_DEVICES = 0 ] || exit 0
until [ -e "$0/broken" ]; do sleep 0.05; done
echo 'RuntimeError: CUDA error: unspecified launch failure' >&2
exit 1
"""


def gpus(grid, node="desk"):
    return grid.json("node", "describe", node)["gpus"]


def test_no_task_gets_a_card_that_cannot_train(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    hidden = card("GPU-of-others", open_error=fake_nvml.NO_PERMISSION)
    bad = [card(f"GPU-{at}", **values) for at, values in enumerate(UNUSABLE.values())]
    good = card("GPU-good", compute_mib=400, used_mib=2000)
    worker(grid, "desk", **FakeNvml(tmp_path / "driver", hidden, *bad, good).variables)
    *problems, of_good = [it["fault"] or it["obstacle"] for it in gpus(grid)]
    assert of_good == ""
    assert all(words in it for words, it in zip(UNUSABLE, problems, strict=True)), problems
    assert "1 free" in (table := grid.run("node", "ls").stdout) and "GPU-0: it needs a" in table
    # CUDA doesn't count the lost card, so a number could mean another one.
    printed = grid.run("task", "run", "--gpus", 1, "printenv", "CUDA_VISIBLE_DEVICES")
    assert printed.stdout == "GPU-good\n"


def test_a_fault_costs_one_restart_and_stays_until_it_is_cleared(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    driver = FakeNvml(tmp_path / "driver", card("GPU-a"), card("GPU-b"))
    first = worker(grid, "desk", **driver.variables)
    flags = ["-d", "--id", "t", "--gpus", 1, "--max-retries", 1]
    grid.run("task", "run", *flags, "--", "sh", "-c", FAILS_ON_CARD_0, tmp_path)
    wait_until((tmp_path / "starts").exists)
    driver.set(card("GPU-a", ecc_errors=1), card("GPU-b"))
    (tmp_path / "broken").touch()
    wait_until(lambda: grid.json("task", "describe", "t")["status"] == "completed")
    assert (tmp_path / "starts").read_text() == "0\n1\n"

    first.terminate()
    first.wait()
    driver.set(card("GPU-a"), card("GPU-b"))
    worker(grid, "rebooted", **driver.variables)
    assert "ECC" in gpus(grid, "rebooted")[0]["fault"]
    grid.run("task", "run", "-d", "--id", "both", "--gpus", 2, "true")
    grid.run("node", "clear", "rebooted")
    wait_until(lambda: grid.json("task", "describe", "both")["status"] == "completed")


def test_the_words_of_a_task_take_no_card_out_of_service(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    worker(grid, "desk", **FakeNvml(tmp_path / "driver", card("GPU-a")).variables)
    script = "echo 'CUDA error: uncorrectable ECC error encountered' >&2; exit 1"
    grid.run("task", "run", "--gpus", 1, "--max-retries", 0, "--", "sh", "-c", script, check=False)
    assert grid.run("task", "run", "--gpus", 1, "echo", "usable").stdout == "usable\n"


@pytest.mark.campaign
@pytest.mark.parametrize("cuda_error", [0, 999])
def test_a_card_is_tested_after_an_error_of_cuda(cluster, worker, tmp_path, cuda_error):
    grid = cluster(workers=1)
    driver = FakeNvml(tmp_path / "driver", card("GPU-a"), cuda_error=cuda_error)
    worker(grid, "desk", "--pass-env", "FAKE_NVML", **driver.variables)
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text("raise RuntimeError('CUDA error: unspecified launch failure')")
    job = ["--name=job", "--gpus=1", "--checkpoints=out", "--set=task.max_retries=0"]
    grid.run("torchrun", *job, script, check=False)
    reason = grid.json("job", "describe", "job")["reason"]
    assert "unspecified launch failure" in reason
    assert ("GPU GPU-a fails a test: cuMemsetD32_v2 has error 999" in reason) == bool(cuda_error)


@pytest.mark.campaign
def test_a_driver_that_fails_or_hangs_makes_its_node_unhealthy(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    driver = FakeNvml(tmp_path / "driver", error=fake_nvml.VERSION_MISMATCH)
    worker(grid, "desk", **driver.variables)
    wait_until(lambda: "version mismatch" in grid.json("node", "describe", "desk")["problem"])
    grid.run("task", "run", "-d", "--id", "waits", "--gpus", 1, "true")
    wait_until(lambda: grid.json("task", "describe", "waits")["reasons"])
    why = grid.run("task", "describe", "waits").stdout
    assert "version mismatch" in why and "can ever" not in why, why
    driver.set(hangs=1)
    wait_until(lambda: "answer" in grid.json("node", "describe", "desk")["problem"])
    driver.set(card("GPU-a"))
    assert grid.run("task", "run", "--gpus", 1, "echo", "usable").stdout == "usable\n"


@pytest.mark.campaign
def test_the_task_of_a_lost_card_moves_although_it_does_not_fail(cluster, worker, tmp_path):
    grid = cluster(workers=1)
    driver = FakeNvml(tmp_path / "driver", card("GPU-a"), card("GPU-b"))
    worker(grid, "desk", **driver.variables)
    script = "echo $CUDA_VISIBLE_DEVICES; [ $RAFTGRID_ATTEMPT -gt 1 ] || sleep 1000"
    grid.run("task", "run", "-d", "--id", "t", "--gpus", 1, "--", "sh", "-c", script)
    wait_until(lambda: grid.json("task", "describe", "t")["status"] == "running")
    driver.set(card("GPU-a", open_error=fake_nvml.GPU_IS_LOST), card("GPU-b"))
    wait_until(lambda: grid.json("task", "describe", "t")["status"] == "completed")
    assert grid.run("task", "logs", "t").stdout.endswith("GPU-b\n")
    assert gpus(grid)[0]["fault"] == "it has fallen off the bus"
