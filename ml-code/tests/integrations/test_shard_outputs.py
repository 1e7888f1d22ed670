"""The output of a training has the files of all its shards."""

import tarfile
from pathlib import Path

import pytest
from dev_cluster import wait_until

pytest.importorskip("torch")
pytestmark = pytest.mark.processes

SCRIPT = """
import os, signal, sys, time, torch, raftgrid
from pathlib import Path

torch.manual_seed(0)
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
run = raftgrid.Run(model, optimizer, every=1)
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
Path("out").mkdir(exist_ok=True)
for step in run.batches(range(8)):
    while step == 4 and run.is_main and not Path(sys.argv[1], "go").exists():
        Path(sys.argv[1], "node").write_text(os.environ["RAFTGRID_NODE"])
        time.sleep(0.1)
    model(torch.ones(1) + run.shard).sum().backward()
    optimizer.step()
    Path(f"out/{run.shard}.txt").write_text(str(step))
"""


def test_the_files_are_joined_at_the_end_and_not_when_the_main_shard_is_drained(cluster, tmp_path):
    grid = cluster(workers=3, slots=1)
    script = tmp_path / "code/train.py"
    script.parent.mkdir()
    script.write_text(SCRIPT)
    flags = ["--name", "job", "--shards", 2, "--outputs", "out"]
    grid.run("train", script, *flags, "--", tmp_path)
    nodes = []
    wait_until((tmp_path / "node").exists)
    wait_until(lambda: nodes.extend((tmp_path / "node").read_text().split()) or nodes)
    grid.run("node", "drain", nodes[0])
    wait_until(lambda: (tmp_path / "node").read_text() not in ("", nodes[0]))
    (tmp_path / "go").touch()
    grid.run("job", "wait", "job")
    grid.run("artifact", "get", "job/outputs/out.tar", tmp_path / "out.tar")
    with tarfile.open(tmp_path / "out.tar") as tar:
        files = {Path(it.name).name: tar.extractfile(it).read() for it in tar if it.isfile()}
    assert files == {"0.txt": b"7", "1.txt": b"7"}
