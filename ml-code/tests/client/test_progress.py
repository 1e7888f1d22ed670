"""The progress of long transfers."""

import sys

import pytest

from raftgrid._common import progress
from raftgrid._common.limits import PROGRESS_AFTER_S, PROGRESS_LINE_EVERY_S


@pytest.fixture
def shown(monkeypatch, capsys):
    """Returns the output for a transfer of 4 MB, which has moved 1 MB more at each of the times."""

    def show(*times_s):
        now = [0.0]
        monkeypatch.setattr(progress.time, "monotonic", lambda: now[0])
        transfer = progress.Progress("uploading")
        for done, now[0] in enumerate(times_s, 1):
            transfer.set(done * 1_000_000, 4_000_000)
        return capsys.readouterr().err

    return show


def test_a_short_transfer_shows_nothing(shown):
    assert shown(0, 0, 0, PROGRESS_AFTER_S / 2) == ""


def test_a_log_gets_few_lines_and_the_end(shown):
    soon = PROGRESS_AFTER_S + PROGRESS_LINE_EVERY_S / 2
    assert (
        shown(0, PROGRESS_AFTER_S, soon, soon)
        == "uploading: 2 of 4 MB (50%)\nuploading: 4 of 4 MB (100%)\n"
    )


def test_a_terminal_gets_a_bar(shown, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    half = "#" * 15 + " " * 15
    whole = "#" * 30
    expected = f"\ruploading [{half}] 2 of 4 MB (50%)\ruploading [{whole}] 4 of 4 MB (100%)\n"
    assert shown(0, *[PROGRESS_AFTER_S] * 3) == expected
