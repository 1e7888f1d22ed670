"""Sweeps, curves, and what a job ran and returned."""

import base64
import hashlib
import json
import math
import random
import re
import subprocess
import tarfile

import pytest
from browsing import button, card, chart, choose, expect_curve, fact, row, screenshot, visit
from playwright.sync_api import expect


def column(page, position):
    return card(page, "Elements").locator(f"td:nth-child({position})")


def points(curve):
    """Returns the lists of x and of y."""
    pairs = [map(float, pair.split(",")) for pair in curve.get_attribute("points").split()]
    return [list(values) for values in zip(*pairs)]


def shares(values):
    """Removes the offset and the unit, so that pixels and numbers can be compared."""
    return [(value - values[0]) / (values[-1] - values[0]) for value in values]


def save(page, download_button):
    with page.expect_download() as started:
        download_button.click()
    return started.value


def test_a_sweep_sorts_by_a_result_and_keeps_failed_elements_last(page, cluster):
    program = (
        "import raftgrid; job = raftgrid.init(); "
        "job.result({'test': {'score': 100 / job.config['width']}})"
    )
    job_file = f"""
        type = "python"
        python = {{ code = "{program}" }}
        task = {{ max_retries = 0 }}
        sweep = {{ width = [10, 0, 1, 50], net = ["<b>wide</b>"] }}
    """
    cluster.submit("widths", job_file)
    with pytest.raises(subprocess.CalledProcessError):
        cluster.run("job", "wait", "widths")
    visit(page, cluster, "jobs/widths")
    expect(page.get_by_role("columnheader")).to_have_text(
        ["Element", "Status", "net", "width", "test.score"]
    )
    expect(column(page, 2)).to_have_text(["completed", "failed", "completed", "completed"])
    expect(column(page, 3)).to_have_text(["<b>wide</b>"] * 4)

    button(page, "test.score").press("Enter")
    expect(column(page, 4)).to_have_text(["50", "10", "1", "0"])
    expect(column(page, 5)).to_have_text(["2", "10", "100", "\N{EN DASH}"])
    page.keyboard.press("Enter")
    expect(column(page, 4)).to_have_text(["1", "10", "50", "0"])
    page.reload()
    expect(page.locator("[aria-sort=descending]")).to_have_text("test.score")
    expect(column(page, 4)).to_have_text(["1", "10", "50", "0"])


def test_a_sweep_of_trainings_leads_to_their_curves(page, cluster, work):
    visit(page, cluster, "jobs/rates", ["test_accuracy"])
    button(page, "loss").click()
    expect(column(page, 3)).to_have_text(["2", "0.4", "0.1", "0.02"])
    screenshot(page, "sweep")

    page.get_by_role("link", name="Compare their curves").click()
    expect(card(page, "Jobs").locator("code")).to_have_text(["lr=2", "lr=0.4", "lr=0.1", "lr=0.02"])
    curves = chart(page, "loss").locator("polyline")
    expect(curves).to_have_count(4)
    ends = [points(curve)[1][-1] for curve in curves.all()]
    assert ends == sorted(set(ends), reverse=True), "the best job ends lowest"
    assert (
        len({curve.evaluate("(it) => getComputedStyle(it).stroke") for curve in curves.all()}) == 4
    )
    choose(page, "Log")
    screenshot(page, "compare")


def test_jobs_of_the_list_can_be_compared(page, cluster, work):
    visit(page, cluster, "jobs?search=classifier")
    page.get_by_label("Compare classifier").check()
    # The page reuses the row for another job.
    page.get_by_label("Search").fill("rates/2")
    expect(page.locator("td.name")).to_have_text(["rates/2"])
    expect(page.get_by_label("Compare rates/2")).not_to_be_checked()
    page.get_by_label("Compare rates/2").check()
    page.get_by_role("link", name="Compare 2 jobs").click()
    legend = page.locator("figure").filter(has=chart(page, "loss")).get_by_role("listitem")
    expect(legend).to_have_text(
        [re.compile("^classifier.* in round 40$"), re.compile("^rates/2.* in round 30$")]
    )


def test_a_curve_has_a_log_scale_a_time_axis_and_smoothing(page, cluster, work):
    rounds = cluster.call("JobService/Curves", jobId="classifier")["rounds"]
    losses = [json.loads(it["metricsJson"])["loss"] for it in rounds]
    visit(page, cluster, "jobs/classifier")
    expect_curve(page, 40)
    curve = chart(page, "loss").locator("polyline:not(.raw)")
    assert shares(points(curve)[1]) == pytest.approx(shares(losses), abs=0.005)

    choose(page, "Log")
    assert shares(points(curve)[1]) == pytest.approx(
        shares([math.log(loss) for loss in losses]), abs=0.005
    )

    choose(page, "Linear")
    page.get_by_label("Smoothing").fill("4")
    weights = [0.9**age for age in range(40)]
    means = [
        sum(w * it for w, it in zip(weights, losses[end::-1])) / sum(weights[: end + 1])
        for end in range(40)
    ]
    assert shares(points(curve)[1]) == pytest.approx(shares(means), abs=0.005)

    # Rounds that share a column of pixels are thinned, so each point only has to be at the time of
    # some round.
    choose(page, "By time")
    times = shares([int(it["committedAtMs"]) for it in rounds])
    grid = chart(page, "loss").locator("line").first
    left, right = (float(grid.get_attribute(name)) for name in ("x1", "x2"))
    assert all(
        min(abs((x - left) / (right - left) - time) for time in times) < 0.001
        for x in points(curve)[0]
    )


def test_a_train_job_shows_what_it_ran_and_returned(page, cluster, work):
    visit(page, cluster, "jobs/classifier")
    expect(fact(page, "Script")).to_have_text("train.py")
    expect(fact(page, "Arguments")).to_have_text("--data 'two clouds'")
    expect(fact(page, "Seed")).to_have_text("7")
    expect(fact(page, "Packages")).to_have_text("those of the worker")
    expect(fact(page, "test_accuracy")).to_have_text(re.compile(r"^0\.9\d*$"))
    expect(page.get_by_role("group", name="Output")).to_contain_text(
        "learning to separate the clouds"
    )
    with tarfile.open(save(page, button(page, "Download code")).path()) as bundle:
        assert "train.py" in bundle.getnames()
    visit(page, cluster, "jobs/too-large/0")
    expect(fact(page, "Packages")).to_have_text("numpy>=2")
    expect(fact(page, "Parameters")).to_have_text("lr=0.1")


def test_models_and_files_are_downloaded_whole(page, cluster, work):
    digest = base64.b64decode(
        cluster.call("JobService/Get", jobId="classifier")["job"]["modelDigest"]
    )
    visit(page, cluster, "jobs/classifier")
    model = save(page, button(page, "Download model"))
    assert model.suggested_filename == "classifier-v40.safetensors"
    assert hashlib.sha256(model.path().read_bytes()).digest() == digest

    several_chunks = random.Random(0).randbytes(3 << 20)
    (cluster.folder / "tokens").write_bytes(several_chunks)
    cluster.run("artifact", "push", "tokens", "tokens")
    visit(page, cluster, "artifacts")
    assert (
        save(page, button(row(page, "tokens@1"), "Download")).path().read_bytes() == several_chunks
    )
    model = save(page, button(row(page, "classifier/model@40"), "Download"))
    assert hashlib.sha256(model.path().read_bytes()).digest() == digest
    expect(card(page, "Files")).not_to_contain_text("gradient")


def test_a_download_that_is_too_large_names_the_command(page, cluster, work):
    first_chunk = f'data: {{"totalBytes": "{1 << 30}"}}\n\n'
    page.route("**/v1/ArtifactService/Get", lambda route: route.fulfill(body=first_chunk))
    visit(page, cluster, "jobs/classifier")
    page.on("dialog", lambda dialog: dialog.accept())
    with page.expect_event("dialog") as alert:
        button(page, "Download model").click()
    assert "1 GiB is too large for a browser; try: gridctl artifact get" in alert.value.message
