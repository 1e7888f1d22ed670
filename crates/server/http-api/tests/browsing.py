"""What all tests do in a tab."""

import os
import re
from pathlib import Path

from playwright.sync_api import expect

IMAGES = Path(__file__).parents[4] / "docs/images"
PHONE = {"width": 390, "height": 844}


def visit(page, cluster, route, texts=()):
    old = page.query_selector("main > .page")
    page.goto(f"{cluster.url}#/{route}")
    if old:
        old.wait_for_element_state("hidden")
    for text in texts:
        expect(page.locator("main")).to_contain_text(text)
    expect(page.locator("main")).not_to_contain_text("Loading…")


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def card(page, name):
    return page.get_by_role("region", name=name, exact=True)


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def fact(page, name):
    """The value beside a name, in a tile or a list of facts."""
    return page.locator(f'dt:text-is("{name}") + dd')


def choose(page, name):
    page.get_by_role("radio", name=name, exact=True).check()


def chart(page, metric):
    return page.get_by_role("img", name=re.compile(f"^{metric} up to"))


def expect_curve(page, rounds):
    curve = page.get_by_role("img", name=f"loss up to round {rounds}", exact=True).locator(
        "polyline"
    )
    expect(curve).to_have_attribute("points", re.compile(rf"^\S+( \S+){{{rounds - 1}}}$"))


def screenshot(page, name):
    """Writes a picture of the guide, if RAFTGRID_SCREENSHOTS is set."""
    if os.environ.get("RAFTGRID_SCREENSHOTS"):
        page.screenshot(path=IMAGES / f"dashboard-{name}.png")
