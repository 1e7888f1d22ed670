"""The files that one trainer sends to the others."""

import pytest

pytest.importorskip("torch")

from raftgrid._trainer.snapshot import Snapshot
from raftgrid.errors import RaftgridError
from raftgrid.pytorch._files import OutputFiles


@pytest.mark.parametrize("name", ["{outer}/x", "../x", "out/../../x", "out/link/x", "x"])
def test_a_file_outside_the_outputs_is_refused(tmp_path, name):
    folder = tmp_path / "task"
    (folder / "out").mkdir(parents=True)
    (folder / "out/link").symlink_to(tmp_path)
    files = OutputFiles(folder, ["out"])
    with pytest.raises(RaftgridError, match="not an output"):
        files.restore({"file " + name.format(outer=tmp_path): Snapshot()})
    assert not (tmp_path / "x").exists()
    assert not (folder / "x").exists()


def test_a_file_below_an_output_is_written(tmp_path):
    OutputFiles(tmp_path, ["out"]).restore({"file out/best/model.pt": Snapshot()})
    assert (tmp_path / "out/best/model.pt").exists()
