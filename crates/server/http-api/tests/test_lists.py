"""The order, filters and states of jobs, tasks and nodes."""

import re
import subprocess
import sys

from browsing import button, choose, fact, row, visit
from playwright.sync_api import expect


def names(page):
    return page.locator("td.name > a")


def test_lists_begin_with_the_newest_and_have_search_and_filters(page, cluster, work):
    visit(page, cluster, "jobs")
    page.get_by_label("Search").press_sequentially("RATES")
    expect(names(page)).to_have_text(["rates/3", "rates/2", "rates/1", "rates/0", "rates"])
    expect(page.get_by_label("Search")).to_be_focused()
    page.get_by_label("Search").fill("train sweep")
    expect(names(page)).to_have_text(["rates", "too-large"])
    choose(page, "Completed")
    expect(names(page)).to_have_text(["rates"])
    page.reload()
    expect(names(page)).to_have_text(["rates"])
    choose(page, "Not ended")
    expect(names(page)).to_have_text(["too-large"])
    choose(page, "Waiting")
    expect(names(page)).to_have_text(["too-large"])
    choose(page, "Failed")
    expect(page.locator("main")).to_contain_text("No matching jobs")

    visit(page, cluster, "tasks?search=classifier")
    expect(names(page)).to_have_text([f"classifier/trainer-{index}" for index in (2, 1, 0)])


def serve_jobs(page, count):
    """Lists so many jobs. The first response is empty, as it is if it meets only jobs of other
    groups."""

    def answer(route):
        request = route.request.post_data_json
        start = int(request.get("pageToken", 0))
        end = min(count, start + request["limit"]) if "pageToken" in request else 0
        jobs = [
            {"jobId": f"job-{at}", "phase": "JOB_COMPLETED", "createdAtMs": "1"}
            for at in range(start, end)
        ]
        route.fulfill(json={"jobs": jobs, **({"nextPageToken": str(end)} if end < count else {})})

    page.route("**/v1/JobService/List", answer)


def test_a_long_list_has_pages_and_a_search_reads_on(page, cluster):
    serve_jobs(page, 6000)
    visit(page, cluster, "jobs", ["Page 1"])
    expect(names(page).first).to_have_text("job-0")
    shown = names(page).count()
    assert 50 <= shown <= 100
    button(page, "Next").click()
    expect(names(page).first).to_have_text(f"job-{shown}")
    button(page, "Previous").click()
    expect(names(page).first).to_have_text("job-0")
    page.get_by_label("Search").fill("job-5999")
    expect(names(page)).to_have_text(["job-5999"])


def test_a_job_that_cannot_run_is_waiting_and_says_why(page, cluster, work):
    reason = "no node of this cluster can ever run it"
    visit(page, cluster, "jobs?search=too-large")
    expect(page.locator("td .badge")).to_have_text(["waiting"] * 5)
    expect(page.locator("td.name .detail")).to_have_text([reason] * 5)
    for route in ("jobs/too-large", "jobs/too-large/0"):
        visit(page, cluster, route, ["Why it waits", reason, "wanted 64"])
        expect(page.locator(".title .badge")).to_have_text("waiting")


def test_a_sweep_with_one_running_training_is_not_waiting(page, cluster):
    cluster.run("queue", "put", "single", "--max-running", "1")
    gate = cluster.folder / "in-turns-gates/1"
    gate.parent.mkdir()
    gate.touch()
    job_file = f"""
        type = "train"
        train = {{ script = "train.py", shards = 1, trainers = 1, rounds = 2 }}
        task = {{ queue = "single", env = {{ GATES = "{gate.parent}" }} }}
        array = {{ count = 2 }}
    """
    cluster.submit("in-turns", job_file)
    visit(page, cluster, "jobs/in-turns")
    for state in ("running", "waiting"):
        expect(page.locator("td .badge").filter(has_text=state)).to_have_count(1)
    expect(page.locator(".title .badge")).to_have_text("running")
    cluster.run("job", "cancel", "in-turns")


def test_a_node_shows_its_gpus_until_it_is_gone(page, cluster, gpu_worker):
    needs = ["--gpus", "3", "--memory", "256MiB"]
    cluster.run("task", "run", "-d", "--id", "on-gpus", *needs, "--", "sleep", "600")
    visit(page, cluster, "nodes")
    choose(page, "With GPUs")
    expect(names(page)).to_have_text(["gpu-1"])
    for text in ("3 / 4", "A100 80 GiB", "256 MiB of 1 GiB reserved"):
        expect(row(page, "gpu-1")).to_contain_text(text)
    names(page).click()
    expect(names(page)).to_have_text(["on-gpus"])
    expect(row(page, "on-gpus")).to_contain_text("256 MiB · 3 GPUs")
    names(page).click()
    expect(fact(page, "GPUs")).to_have_text(re.compile(r"^\S+, \S+, \S+$"))
    expect(fact(page, "GPU load")).to_have_text("80 % now, 80 % on average")
    expect(fact(page, "GPU memory")).to_have_text("6 GiB now, 6 GiB at the peak")
    expect(fact(page, "Memory")).to_have_text(re.compile(r"[KM]iB now, .* at the peak"))
    visit(page, cluster, "nodes", ["80 % load, 6 GiB in use"])
    visit(page, cluster, "")
    expect(fact(page, "GPUs")).to_have_text("3 of 4")

    cluster.run("task", "cancel", "on-gpus")
    expect(fact(page, "GPUs")).to_have_text("0 of 4")
    gpu_worker.kill()
    expect(page.locator("main")).to_contain_text("healthy, and 1 gone")
    expect(fact(page, "Nodes")).to_have_text("3 of 3")
    expect(page.locator("main")).to_contain_text("The cluster is healthy")
    visit(page, cluster, "nodes")
    expect(names(page)).to_have_text(["worker-1", "worker-2", "worker-3"])
    choose(page, "Gone")
    expect(names(page)).to_have_text(["gpu-1"])
    expect(page.locator("td .badge")).to_have_text("gone")


CALLS = """
import raftgrid
with raftgrid.Executor("features", max_workers=1) as executor:
    for view in executor, executor.options(env={"A": "b"}):
        [view.submit(divmod, 1, number).exception() for number in (0, 1, 2)]
"""


def test_an_executor_is_one_row_with_its_calls_and_their_exceptions(page, cluster):
    environment = {**cluster.environment, "RAFTGRID_ENDPOINTS": ",".join(cluster.endpoints)}
    subprocess.run([sys.executable, "-c", CALLS], env=environment, check=True)
    visit(page, cluster, "jobs?search=features")
    expect(names(page)).to_have_count(1)
    expect(row(page, "executor")).to_contain_text("0 running, 4 finished, 2 failed (ZeroDivision")
    names(page).click()
    expect(fact(page, "Failed calls")).to_have_text("2")
    expect(page.locator("main")).to_contain_text("by zero (2 in all)")
