"""The failures of a train job, and their cost."""

import re
import statistics

import pytest
from browsing import card, chart, expect_curve, fact, row, screenshot, visit
from playwright.sync_api import expect


def milliseconds(text):
    """Reads a duration such as `1 min 5 s`."""
    units = {"ms": 1, "s": 1000, "min": 60_000}
    return sum(
        float(value) * units[unit] for value, unit in re.findall(r"([\d.]+) (ms|s|min)", text)
    )


def test_a_killed_worker_and_a_killed_trainer_are_marked_with_their_cost(page, cluster):
    after_15, _ = cluster.train("survivor", 60, trainers=1, gates=[15, "kill-40"])
    visit(page, cluster, "jobs/survivor")
    expect_curve(page, 15)
    node = cluster.call("TaskService/GetTask", taskId="survivor/trainer-0")["task"][
        "assignedNodeId"
    ]
    lost = row(card(page, "Failures"), f"Lost the node {node}").filter(
        has=page.locator("td:text-is('16')")
    )
    cluster.run("dev", "kill", node)
    try:
        expect(lost).not_to_have_count(0)
        expect(lost.first).not_to_contain_text("≈")  # its round is still open
    finally:
        cluster.run("dev", "restart", node)
    after_15.unlink()
    cluster.run("job", "wait", "survivor")
    expect_curve(page, 60)

    commits = [
        int(it["committedAtMs"])
        for it in cluster.call("JobService/Curves", jobId="survivor")["rounds"]
    ]
    took = {round: commits[round - 1] - commits[round - 2] for round in range(2, 61)}
    crashed = row(card(page, "Failures"), "A trainer failed")
    expect(crashed.locator("td").nth(3)).to_have_text("41")
    pixels = [
        float(it.split(",")[0])
        for it in chart(page, "loss").locator("polyline").get_attribute("points").split()
    ]
    marks = chart(page, "loss").locator(".mark")
    # A busy machine may lose further leases.
    failures = card(page, "Failures").locator("tbody tr").count()
    expect(marks).to_have_count(failures)
    expect(fact(page, "Failures")).to_have_text(str(failures))
    for failure, round in [(lost.first, 16), (crashed, 41)]:
        mark = marks.and_(page.locator(f"[transform='translate({pixels[round - 1]:.1f})']"))
        expect(mark).not_to_have_count(0)
        if failures == 2:
            cost, evidence = failure.locator("td").last.inner_text().splitlines()
            expect(mark).to_have_text(cost)
            slowest = took[int(evidence.split()[1])]
            assert slowest >= took[round]
            # The text drops digits.
            assert milliseconds(cost) == pytest.approx(
                slowest - statistics.median_low(took.values()), rel=0.1
            )
    screenshot(page, "job")


def test_an_election_is_marked_at_the_round_that_it_held_up(page, cluster):
    (after_5,) = cluster.train("elected", 10, trainers=1, gates=[5])
    visit(page, cluster, "jobs/elected")
    expect_curve(page, 5)
    cluster.run("cluster", "move-leader")
    after_5.unlink()
    election = row(card(page, "Failures"), "The cluster elected a leader").filter(
        has=page.locator("td:text-is('6')")
    )
    expect(election).to_contain_text("round 6 took")
    expect(chart(page, "loss").locator(".mark")).not_to_have_count(0)
    cluster.run("job", "wait", "elected")


# Rounds of 100 ms from time 0 on. Round 5 takes 2 s more, and ends at 2,500 ms.
DELAYS = """async (failures) => {
    const { withDelays } = await import('/failures.js');
    const { Rounds } = await import('/rounds.js');
    const rounds = new Rounds();
    for (let round = 0; round < 40; round++) {
        rounds.add({ round, committedAtMs: 100 * (round + 1) + (round >= 4 ? 2000 : 0) });
    }
    const rows = failures.map(([what, atMs, sinceMs = 0]) => ({ what, atMs, sinceMs }));
    return withDelays(rows, rounds)
        .map(({ round, delay }) => [round, delay?.costMs ?? null]);
}"""


def test_a_slow_round_is_charged_once_and_only_to_a_failure_that_can_have_caused_it(page, cluster):
    visit(page, cluster, "queues")
    assert page.evaluate(DELAYS, [["lost", 3450]]) == [[15, 2000]], (
        "the lease ends after others took over"
    )
    assert page.evaluate(DELAYS, [["failed", 3450]]) == [[15, 0]], "a crash is noticed at once"
    assert page.evaluate(DELAYS, [["lost", 3450, 2600]]) == [[15, 0]], (
        "the attempt began after the slow round"
    )
    assert page.evaluate(DELAYS, [["lost", 1000], ["lost", 1100]]) == [[5, 2000], [5, 0]]
    assert page.evaluate(DELAYS, [["failed", 50], ["failed", 9000]]) == [[1, None], [41, None]], (
        "no cost is known"
    )
