"""A job gets the packages that pip would install on its worker, which has a mirror."""

import io
import re
import shutil
import zipfile
from pathlib import Path

import pytest
from mock_server import serving

from raftgrid._common.job_packages import PROTOBUF_MIN

INDEXES = {
    "mirror": ["frame-3.0", "helper-1.0", "helper-2.0", "protobuf-5.0"],
    "vendor": ["frame-2.0+cu1", "helper-1.0"],
}
SHOW = """
import importlib.util
names = [name for name in ("frame", "helper") if importlib.util.find_spec(name)]
print(*[f"{name}={__import__(name).__version__}" for name in names])
"""
PROJECT = """
project = { name = "a", version = "1", dependencies = ["frame"] }
tool.uv.index = [{ url = "URL/vendor", default = true }]
"""
LIST = "requirements.txt"
CASES = {
    "mirror": ({LIST: "frame"}, "frame=3.0"),
    "own-index": ({LIST: "-r more.txt\nframe", "more.txt": "-i URL/vendor"}, "frame=2.0+cu1"),
    "extra-index": ({LIST: "--extra-index-url URL/vendor\nhelper"}, "helper=2.0"),
    "index-of-project": ({"pyproject.toml": PROJECT}, "frame=2.0+cu1"),
}
RENDEZVOUS = """
import sys, torch_stand_in
with torch_stand_in.in_place():
    from raftgrid import torchrun
assert "google.protobuf" not in sys.modules and "grpc" not in sys.modules
if sys.argv[1] == "agent":
    torchrun.create(torch_stand_in.RendezvousParameters("raftgrid", "", "a", 1, 1))
import google.protobuf
print(google.protobuf.__version__)
"""


def wheel(stem):
    name, version = stem.split("-")
    module = "google/protobuf" if name == "protobuf" else name
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as file:
        file.writestr(f"{module}/__init__.py", f"__version__ = {version!r}")
        info = f"{stem}.dist-info"
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        file.writestr(f"{info}/METADATA", metadata)
        file.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        file.writestr(f"{info}/RECORD", "")
    return data.getvalue()


def answer(path):
    index, name, file = path.replace("%2B", "+").strip("/").split("/") + [""] * path.endswith("/")
    if file:
        return 200, wheel(file.removesuffix("-py3-none-any.whl"))
    files = [f"{stem}-py3-none-any.whl" for stem in INDEXES[index] if stem.startswith(name)]
    return 200 if files else 404, "".join(f'<a href="{it}">{it}</a>' for it in files).encode()


@pytest.fixture(scope="module")
def url():
    with serving(answer) as address:
        yield address


@pytest.fixture
def run(shared_cluster, worker, url, tmp_path):
    """Returns a function that writes a job's folder, and runs gridctl for a worker of its own."""
    node = re.sub(r"\W", "-", tmp_path.name)
    cache = str(tmp_path / "cache")
    worker(shared_cluster, node, PIP_INDEX_URL=f"{url}/mirror", UV_CACHE_DIR=cache)

    def gridctl(files, command, *words):
        for name, content in files.items():
            path = tmp_path / "job" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            is_text = isinstance(content, str)
            path.write_bytes(content.replace("URL", url).encode() if is_text else content)
        words = [word.replace("JOB", str(tmp_path / "job")) for word in words]
        place = ["--require", f"node={node}"]
        return shared_cluster.run(*command.split(), *place, *words, check=False)

    return gridctl


@pytest.mark.processes
@pytest.mark.parametrize("case", CASES)
def test_the_indexes_are_those_that_pip_would_use(run, case):
    files, wanted = CASES[case]
    done = run({**files, "a.py": SHOW}, "task run", "python", "JOB/a.py")
    assert done.stdout.splitlines()[-1:] == [wanted], done.stdout + done.stderr
    assert "error" not in done.stdout


@pytest.mark.processes
def test_a_file_of_packages_is_read_as_pip_reads_it(run):
    files = {"a.py": SHOW, LIST: "helper==1.0\r\n".encode("utf-16")}
    assert run(files, "task run", "python", "JOB/a.py").stdout.endswith("helper=1.0\n")
    files = {"deps/gpu.txt": "-r base.txt", "deps/base.txt": "frame", "base.txt": "helper"}
    done = run(files, "task run", "--requirements", "JOB/deps/gpu.txt", "python", "JOB/a.py")
    assert done.stdout.endswith("frame=3.0\n"), done.stdout + done.stderr
    done = run({LIST: "# für\nhelper".encode("cp1252")}, "task run", "python", "JOB/a.py")
    assert "`requirements.txt`: it is not text in UTF-8" in done.stderr


@pytest.mark.processes
def test_an_old_protobuf_only_stops_scripts_that_use_raftgrid(run, tmp_path):
    files = {LIST: "protobuf==5.0", "a.py": RENDEZVOUS, "b.py": "import raftgrid; raftgrid.init()"}
    (tmp_path / "job").mkdir()
    shutil.copy(Path(__file__).with_name("torch_stand_in.py"), tmp_path / "job")
    rank = run(files, "task run", "python", "JOB/a.py", "rank")
    assert rank.stdout.endswith("\n5.0\n"), rank.stdout + rank.stderr
    agent = run({}, "task run", "python", "JOB/a.py", "agent")
    assert agent.returncode == 0, agent.stdout + agent.stderr
    said = run({}, "task run", "python", "JOB/b.py").stderr
    assert f"give protobuf 5.0, but raftgrid needs protobuf>={PROTOBUF_MIN}" in said
    said = run({}, "train", "JOB/b.py", "--rounds", "1", "--watch").stderr
    assert "protobuf==5.0" in said and f"raftgrid needs protobuf>={PROTOBUF_MIN}" in said


def test_the_oldest_protobuf_is_that_of_the_package():
    project = Path(__file__).parents[1] / "pyproject.toml"
    assert f'"protobuf>={PROTOBUF_MIN},' in project.read_text()
