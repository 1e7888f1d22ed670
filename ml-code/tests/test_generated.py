"""Checks that the generated files match their sources."""

import os
import re
import subprocess
import sys
from importlib import metadata
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent


@pytest.mark.parametrize(
    "source, module", [("limits.rs", "wire_limits.py"), ("exit_code.rs", "exit_code.py")]
)
@pytest.mark.processes
def test_the_constants_are_up_to_date(source, module):
    source = ROOT.parent / "crates/pure/proto/src" / source
    if not source.is_file():
        pytest.skip("outside the checkout")
    command = [sys.executable, str(ROOT / "generate_constants.py"), str(source)]
    made = subprocess.run(
        command, check=True, capture_output=True, text=True, encoding="utf-8"
    ).stdout
    assert made == (ROOT / "src/raftgrid/_generated" / module).read_text(encoding="utf-8"), (
        "run ml-code/generate.sh"
    )


@pytest.mark.processes
def test_the_messages_are_up_to_date(tmp_path):
    pytest.importorskip("grpc_tools")
    if not (ROOT.parent / "proto").is_dir():
        pytest.skip("outside the checkout")
    made_by = re.search(r"grpcio-tools==([\d.]+)", (ROOT / "pyproject.toml").read_text())[1]
    if metadata.version("grpcio-tools") != made_by:
        pytest.skip(
            f"made by grpcio-tools {made_by}: "
            "another version writes other files (pip install 'raftgrid[dev]')"
        )
    subprocess.run(
        ["sh", str(ROOT / "generate.sh"), str(tmp_path)],
        check=True,
        env={**os.environ, "PYTHON": sys.executable},
    )
    committed = ROOT / "src" / "raftgrid" / "_generated"
    made = tmp_path / "raftgrid" / "_generated"
    names = sorted(path.name for path in made.iterdir())
    assert (
        names == sorted(path.name for path in committed.iterdir() if path.is_file())
        and len(names) == 22
    )
    for name in names:
        assert (made / name).read_text() == (committed / name).read_text(), (
            f"{name}: run ml-code/generate.sh"
        )
