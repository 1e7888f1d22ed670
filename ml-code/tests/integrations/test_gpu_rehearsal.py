"""All parts of `python -m raftgrid.gpu_report`, on the simulated device."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

pytest.importorskip("torch")
pytestmark = [pytest.mark.processes, pytest.mark.campaign]


def test_a_rehearsal_passes_and_leaves_only_its_report(programs, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)
    flags = ["--rehearse", "--simulator", "simulated_device"]
    with tempfile.TemporaryDirectory() as folder:
        monkeypatch.setenv("TMPDIR", folder)
        done = subprocess.run([sys.executable, "-m", "raftgrid.gpu_report", *flags])
        assert not list(Path(folder).glob("raftgrid-*"))
    text = Path("gpu-report.md").read_text()
    print(text)
    assert done.returncode == 0 and "7 of 7 parts passed" in text
    assert "NO GPU WAS USED" in text and "copy to the device" in text
    assert text.count("sim, float32; kills after round") == 2
