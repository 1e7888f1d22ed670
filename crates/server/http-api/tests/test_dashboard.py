"""Drives the dashboard of a real cluster in a real browser."""

import json
import re

from browsing import PHONE, button, expect_curve, screenshot, visit
from playwright.sync_api import expect

MARKUP = "<img src=x onerror=alert(1)>"
ROUNDS = 40

# What each page shows once `work` has run.
PAGES = {
    "": ["The cluster is healthy", "3 of 3", "leader", "Newest jobs"],
    "jobs": ["classifier", "completed", f"{ROUNDS} / {ROUNDS}"],
    "jobs/classifier": [
        f"in round {ROUNDS}",
        "Share of the last",
        "0 lost, 0 counted twice",
        "classifier/",
    ],
    "jobs/rates": ["rates/3", "test_accuracy"],
    "jobs/too-large": ["Why it waits"],
    "compare?job=rates/0&job=classifier": ["in round 30", "lr=0.1", "seed=7"],
    "tasks": ["prepare-data", "completed", "render"],
    "tasks?status=PENDING": ["render", "waiting"],
    "tasks/prepare-data": ["wrote 6 shards", "Submitted", "Started", "Completed"],
    "tasks/render": ["Why it waits", "region", "The task has not started"],
    "nodes": ["worker-1", "worker-3", "healthy"],
    "artifacts": ["notes@1", "5 B", "classifier/model@40"],
    "artifacts?show=all&search=bundle": ["bundle"],
    "queues": ["research", "0 / 4"],
}


def paste_token(page, text):
    page.get_by_label("Or paste").fill(text)
    page.keyboard.press("Enter")


def reconnect(page, method):
    """Brings the browser online, and returns the request with which it continues a stream."""
    with page.expect_request(f"**/{method}") as continued:
        page.context.set_offline(False)
    return continued.value.post_data_json


def test_each_page_shows_its_content_and_fits_a_phone(page, cluster, work):
    page.set_viewport_size(PHONE)
    # A sweep has as many columns as its user wants, so its table may scroll.
    overflowing = """[document.documentElement,
        ...document.querySelectorAll('nav, .table:not(:has(.results))')]
        .filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.textContent)"""
    for route, texts in PAGES.items():
        visit(page, cluster, route, texts)
        assert not re.search("undefined|NaN|null|false", page.inner_text("main")), route
        assert page.evaluate(overflowing) == [], route
    visit(page, cluster, "tasks?status=PENDING", ["render"])
    assert "prepare-data" not in page.inner_text("main")
    visit(page, cluster, "jobs/missing", ["Not found"])


def test_the_pictures_of_the_guide_have_content(page, cluster, work):
    visit(page, cluster, "", PAGES[""])
    screenshot(page, "overview")
    page.set_viewport_size(PHONE)
    page.emulate_media(color_scheme="dark")
    visit(page, cluster, "tasks/prepare-data", PAGES["tasks/prepare-data"])
    screenshot(page, "phone")


def test_the_curve_grows_and_continues_after_a_lost_connection(page, cluster, expected_errors):
    expected_errors.append("ERR_INTERNET_DISCONNECTED")
    after_3, after_6 = cluster.train("growing", 12, gates=[3, 6])
    visit(page, cluster, "jobs/growing")
    expect_curve(page, 3)
    expect(page.locator(".tiles")).to_contain_text(re.compile(r"of 12, about [\d.]+ \w+.* left"))
    after_3.unlink()
    expect_curve(page, 6)

    page.context.set_offline(True)
    expect(page.get_by_role("status")).to_have_text("No connection to the replica. Trying again…")
    after_6.unlink()
    cluster.run("job", "wait", "growing")
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    assert int(reconnect(page, "Watch")["fromPosition"]) > 0
    expect_curve(page, 12)
    expect(page.get_by_role("status")).to_be_empty()
    expect(page.locator(".tiles")).not_to_contain_text("left")
    assert not any(url.endswith("/Curves") for url in requests), (
        "the watch continues at its position"
    )

    rounds = page.get_by_role("region", name="Rounds")
    expect(rounds).to_contain_text("worker-")
    button(page, "Older").click()
    expect(rounds.locator("td:first-child")).to_have_text(["2", "1"])


def test_a_training_is_not_completed_before_its_outputs_are_stored(page, cluster):
    gate = cluster.folder / "store"
    script = cluster.code_folder("late") / "train.py"
    ending = (
        f"while not pathlib.Path('{gate}').exists(): time.sleep(0.02)\n"
        "pathlib.Path('out').touch()\n"
    )
    script.write_text(script.read_text() + ending)
    sizes = ["--shards", "1", "--trainers", "1", "--rounds", "1"]
    cluster.run("train", script, "--name", "late", *sizes, "--outputs", "out")
    visit(page, cluster, "jobs/late")
    expect(page.locator(".title .badge")).to_have_text("storing")
    assert re.search(r"phase +storing", cluster.run("job", "audit", "late"))
    gate.touch()
    expect(page.locator(".title .badge")).to_have_text("completed")


def test_a_log_is_live_and_markup_stays_text(page, cluster, expected_errors):
    expected_errors.append("ERR_INTERNET_DISCONNECTED")
    gate = cluster.folder / "print-more"
    script = f"echo '{MARKUP}'; until [ -e '{gate}' ]; do sleep 0.05; done; echo grün; sleep 600"
    cluster.run("task", "run", "-d", "--id", "markup", "--", "sh", "-c", script)
    visit(page, cluster, "tasks?status=RUNNING")
    page.get_by_role("link", name="markup").click()
    expect(page.get_by_role("region", name="Details")).to_contain_text(MARKUP)
    log = page.get_by_role("group", name="Output")
    expect(log).to_have_text(MARKUP)
    page.context.set_offline(True)
    expect(page.get_by_role("status")).not_to_be_empty()
    gate.touch()
    assert reconnect(page, "StreamLogs")["offset"] == str(len(MARKUP) + 1)
    expect(log).to_have_text(f"{MARKUP}\ngrün")
    assert page.locator("main img").count() == 0

    page.once("dialog", lambda dialog: dialog.accept())
    button(page, "Cancel task").click()
    expect(page.locator(".title .badge")).to_have_text("cancelled")


def test_an_admin_drains_a_node_with_the_keyboard(page, cluster):
    visit(page, cluster, "nodes")
    row = page.get_by_role("row").filter(has_text="worker-2")
    page.once("dialog", lambda dialog: dialog.accept())
    button(row, "Drain").press("Enter")
    expect(button(row, "Uncordon")).to_be_focused()
    page.keyboard.press("Enter")
    expect(row).to_contain_text("healthy")


def test_a_hidden_tab_makes_no_calls(page, cluster):
    page.clock.install()
    visit(page, cluster, "queues")
    page.evaluate(
        "() => { const real = fetch; window.calls = 0; "
        "fetch = (...all) => (calls++, real(...all)); }"
    )
    set_hidden = """(value) => {
        calls = 0;
        Object.defineProperty(document, 'hidden', { value, configurable: true });
        document.dispatchEvent(new Event('visibilitychange'));
    }"""
    page.evaluate(set_hidden, True)
    page.clock.run_for(60_000)
    assert page.evaluate("calls") == 0
    with page.expect_request("**/QueueService/List"):
        page.evaluate(set_hidden, False)


def test_a_reader_sees_every_page_and_no_button(page, cluster, work):
    access = cluster.run("user", "add", "rita", "--role", "reader")
    visit(page, cluster, "sign-in")
    paste_token(page, json.loads(access)["token"])
    expect(page.get_by_role("banner")).to_contain_text("reader")
    for route, texts in reversed(PAGES.items()):
        visit(page, cluster, route, texts)
        assert page.get_by_role("button", name=re.compile("Cancel|Drain|Resume")).count() == 0, (
            route
        )


def test_a_locked_cluster_asks_for_an_access_file(page, locked_cluster, expected_errors):
    expected_errors.append("status of 401")
    file = locked_cluster.folder / "rita.json"
    file.write_text(
        locked_cluster.run("--access", "data/admin.json", "user", "add", "rita", "--role", "reader")
    )
    visit(page, locked_cluster, "jobs", ["Sign in"])
    paste_token(page, "not-a-token")
    expect(page.get_by_role("alert")).not_to_be_empty()

    page.get_by_label("Choose an access file").set_input_files(file)
    expect(page.locator("main")).to_contain_text("No jobs yet")
    page.reload()
    expect(page.get_by_role("banner")).to_contain_text("shared/rita")
    visit(page, locked_cluster, "", ["No node has joined"])
    button(page, "Sign out").click()
    expect(page.locator("h1")).to_have_text("Sign in")
    assert page.evaluate("sessionStorage.length + localStorage.length") == 0
