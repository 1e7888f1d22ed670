"""Folders as data sets and as outputs, with real processes."""

import os
import socket
import subprocess
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from dev_cluster import wait_until
from machines import OWN_MOUNTS, require_mounts
from test_bytes import counted

from raftgrid.client import Client

pytestmark = pytest.mark.processes

S3_SERVER = Path(__file__).parents[2] / "bins/controld/tests/scripts/s3_server.py"
MIB = 1 << 20


@pytest.fixture
def grid(shared_cluster, tmp_path, monkeypatch):
    monkeypatch.setitem(shared_cluster.environ, "XDG_CACHE_HOME", str(tmp_path / "cache"))
    return shared_cluster


def write(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def read(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def shell(grid, script, *flags):
    return grid.run("task", "run", *flags, "--", "sh", "-c", script).stdout


def stored_bytes(grid):
    return sum(it["bytes"] for it in grid.json("artifact", "ls", "--usage") if not it["node_id"])


def test_a_change_sends_only_that_file_and_a_worker_keeps_the_others(grid, tmp_path):
    files = {"large": os.urandom(2 * MIB), "a/small": b"first", "empty": b""}
    data = write(tmp_path / "data", {**files, ".env": b"KEY=1"})
    assert grid.json("artifact", "push", data, "set")["read_bytes"] == 2 * MIB + 5
    look = "cat in/set/a/small; echo; stat -c %i in/set/large"
    text, inode = shell(grid, look, "--input", "in/set=set").split()
    assert text == "first"

    same = grid.json("artifact", "push", data, "set")
    assert (same["existing"], same["version"], same["read_bytes"]) == (True, 1, 0)
    before = stored_bytes(grid)
    write(data, {"a/small": b"other"})
    changed = grid.json("artifact", "push", data, "set")
    assert (changed["existing"], changed["version"], changed["read_bytes"]) == (False, 2, 5)
    assert stored_bytes(grid) - before < MIB
    assert shell(grid, look, "--input", "in/set=set").split() == ["other", inode]

    (data / "large").touch()
    assert grid.json("artifact", "push", data, "set")["version"] == 2
    grid.run("artifact", "get", "set@1", f"{tmp_path}/copy/")
    assert read(tmp_path / "copy") == files
    grid.run("artifact", "verify", "set")


def test_downloads_into_one_folder_at_once_are_all_whole(grid, tmp_path):
    files = {f"part-{number}": os.urandom(MIB) for number in range(6)}
    grid.run("artifact", "push", write(tmp_path / "data", files), "parts")
    target = tmp_path / "copy"
    target.mkdir()
    with ThreadPoolExecutor(len(files)) as pool:
        get = ["artifact", "get", "parts", f"{target}/", "--include"]
        list(pool.map(lambda name: grid.run(*get, name), files))
    assert read(target) == files


def test_equal_local_inputs_are_one_artifact_and_a_large_file_is_a_file(grid, tmp_path):
    def inputs():
        return sum(it["name"].startswith("input/") for it in grid.json("artifact", "ls"))

    before = inputs()
    for place in ("one", "other"):
        data = write(tmp_path / place / "data", {"rows": b"rows"})
        assert shell(grid, "cat d/rows", "--input", f"d={data}").strip() == "rows"
    assert inputs() == before + 1
    large = write(tmp_path, {"large": bytes(17 * MIB) + b"end"}) / "large"
    assert shell(grid, "tail -c 3 d/f.bin", "--input", f"d/f.bin={large}").strip() == "end"


def test_a_file_that_changes_during_the_push_gives_no_version(grid, tmp_path):
    files = {"first": os.urandom(8 * MIB), "growing": bytes(MIB)}
    data = write(tmp_path / "data", files)
    has_grown = threading.Event()
    is_over = threading.Event()

    def grow():
        with open(data / "growing", "ab", buffering=0) as file:
            while not is_over.wait(0.0005):
                file.write(b"x")
                has_grown.set()

    writer = threading.Thread(target=grow)
    writer.start()
    has_grown.wait()
    try:
        refused = grid.run("artifact", "push", data, "torn", check=False)
    finally:
        is_over.set()
        writer.join()
    assert refused.returncode and "growing" in refused.stderr and "changed" in refused.stderr
    assert grid.run("artifact", "describe", "torn", check=False).returncode

    # The next push continues. With its parity, the first file would be 12 MiB.
    before = counted(grid, "upload_bytes")
    grid.run("artifact", "push", data, "torn")
    assert MIB <= counted(grid, "upload_bytes") - before < 4 * MIB


def test_a_push_that_does_not_fit_gives_its_space_back(lab):
    [first] = lab.found("first")
    first.restart_with("controld.toml", '[artifacts]\nbytes_max = "10MB"')
    wait_until(lambda: "10000000" in first.run("-o", "json", "artifact", "ls", "--usage").stdout)
    kept = {"part-0": os.urandom(2 * MIB)}
    write(first.home / "data", kept)
    first.run("artifact", "push", "data", "set")
    more = {f"part-{number}": os.urandom(2 * MIB) for number in range(1, 6)}
    write(first.home / "more", kept | more)
    refused = first.run("artifact", "push", "more", "more", "--timeout", "3s", check=False)
    assert refused.stderr.count("the largest are unfinished uploads") == 1, refused.stderr
    assert first.run("artifact", "describe", "more", check=False).returncode

    first.push("other", os.urandom(6 * MIB))
    first.run("artifact", "get", "set", "copy/")
    assert read(first.home / "copy") == kept


def test_a_data_set_beyond_the_limit_is_refused_before_it_is_read(grid, tmp_path):
    data = write(tmp_path / "data", {"sparse": b""})
    os.truncate(data / "sparse", 9 << 40)
    before = stored_bytes(grid)
    refused = grid.run("artifact", "push", data, "huge", check=False)
    assert refused.returncode and "more than 8 TiB" in refused.stderr
    assert stored_bytes(grid) <= before + MIB


def test_a_download_to_a_full_disk_fails_and_changes_no_file(grid, tmp_path):
    require_mounts()
    files = {"old": b"new", "large": os.urandom(3 * MIB)}
    grid.run("artifact", "push", write(tmp_path / "data", files), "too-large")
    script = """
        mount -t tmpfs -o size=2m small "$0" && cd "$0" && printf old > old
        "$@" artifact get too-large ./ || echo failed with $(ls) $(cat old)
        mount -o remount,size=9m "$0"
        "$@" artifact get too-large ./ > /dev/null && diff -r . ../data && echo whole
    """
    (tmp_path / "small").mkdir()
    command = [*OWN_MOUNTS, "sh", "-c", script, tmp_path / "small", *grid.command()]
    done = subprocess.run(command, env=grid.environ, capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["failed with old old", "whole"], done.stderr
    assert "No space left on device" in done.stderr


def test_a_folder_output_is_a_tar_file_or_the_files_that_match(grid, tmp_path):
    script = "mkdir -p out/a more; echo 1 > out/a/x.json; echo 22 > out/y.pt; echo 3 > more/z"
    shell(grid, script, "--id", "writer", "--outputs", "out")
    name = "writer/outputs/out.tar"
    listed = grid.json("artifact", "ls", name, "--files")
    assert {it["path"]: it["bytes"] for it in listed} == {"a/x.json": 2, "y.pt": 3}
    grid.run("artifact", "get", name, tmp_path / "some", "--include", "*.json")
    assert read(tmp_path / "some") == {"a/x.json": b"1\n"}
    assert grid.json("artifact", "get", name, tmp_path / "some")["fetched_bytes"] == 3
    for artifact, member in (name, "out/y.pt"), ("writer/files/more.tar", "more/z"):
        grid.run("artifact", "get", artifact, tmp_path / "packed")
        with tarfile.open(tmp_path / "packed") as tar:
            assert tar.getmember(member).isfile()
    assert shell(grid, "cat o/y.pt", "--input", f"o={name}").strip() == "22"
    assert "out/y.pt" in shell(grid, "tar tf o.tar", "--input", f"o.tar={name}")


def test_a_wrong_name_is_not_blamed_on_the_target_folder(grid, tmp_path):
    for target in tmp_path, f"{tmp_path}/new/":
        failed = grid.run("artifact", "get", "misspelled", target, check=False)
        assert "misspelled names no folder" in failed.stderr


def test_a_tar_folder_of_the_python_client_opens_like_a_tree(grid, tmp_path):
    data = write(tmp_path / "data", {"a/rows": b"rows"})
    with Client(endpoints=grid.endpoints()) as client:
        client.upload(data, "packed")
    assert [it["path"] for it in grid.json("artifact", "ls", "packed", "--files")] == ["a/rows"]
    grid.run("artifact", "get", "packed", f"{tmp_path}/copy/")
    assert read(tmp_path / "copy") == read(data)
    assert shell(grid, "cat d/a/rows", "--input", "d=packed").strip() == "rows"


def test_a_prefix_of_a_bucket_is_read_once(grid, tmp_path, spawn, monkeypatch):
    boto3 = pytest.importorskip("boto3")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    server = spawn(S3_SERVER, "serve", port, stdout=subprocess.PIPE, text=True)
    key, secret = server.stdout.readline().split()
    variables = {"AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}
    variables |= {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "AWS_REGION": "us-east-1"}
    for name, value in variables.items():
        monkeypatch.setitem(grid.environ, name, value)
    bucket = boto3.client(
        "s3",
        "us-east-1",
        endpoint_url=variables["AWS_ENDPOINT_URL"],
        aws_access_key_id=key,
        aws_secret_access_key=secret,
    )

    def put(objects):
        for name, content in objects.items():
            bucket.put_object(Bucket="models", Key=name, Body=content)

    put({"text/a b": b"one", "text/in/b": b"two", "text/in/": b"", "text2/c": b"outside"})
    assert grid.json("artifact", "push", "s3://models/text", "objects")["read_bytes"] == 6
    put({"text/in/b": b"three"})
    assert grid.json("artifact", "push", "s3://models/text", "objects")["read_bytes"] == 5
    grid.run("artifact", "get", "objects", f"{tmp_path}/copy/")
    assert read(tmp_path / "copy") == {"a b": b"one", "in/b": b"three"}
    assert shell(grid, "cat d/b", "--input", "d=s3://models/text/in").strip() == "three"
    put({"text/in//x": b"x"})
    refused = grid.run("artifact", "push", "s3://models/text", "objects", check=False)
    assert "no path inside a folder" in refused.stderr


def test_each_member_of_a_gang_gets_the_data_set_and_their_outputs_are_joined(cluster, tmp_path):
    grid = cluster(workers=2, slots=1)
    files = {f"part-{number}": os.urandom(MIB) for number in range(4)}
    grid.run("artifact", "push", write(tmp_path / "data", files), "set")
    shell(grid, "true", "--input", "d=set")
    copy = "mkdir out; cp -L d/* out; echo $RANK > out/rank"
    shell(grid, copy, "--id", "gang", "--gang", "2", "--input", "d=set", "--outputs", "out")
    grid.run("artifact", "get", "gang/outputs/out.tar", f"{tmp_path}/out/")
    assert read(tmp_path / "out") == {**files, "rank": b"0\n", "rank.rank-1": b"1\n"}


def test_another_group_reads_a_shared_data_set_and_changes_nothing(lab):
    [admin] = lab.found("first")
    anna = lab.colleague(admin, "anna", group="text")
    bob = lab.colleague(admin, "bob", group="vision")
    write(anna.home / "data", {"rows": b"rows"})
    anna.run("artifact", "push", "data", "corpus")
    assert bob.run("artifact", "get", "corpus", "copy/", check=False).returncode
    assert anna.json("artifact", "share", "corpus", "--with", "vision")["groups"] == ["vision"]

    bob.run("artifact", "get", "corpus", "copy/")
    assert read(bob.home / "copy") == {"rows": b"rows"}
    change = "chmod u+w d/ d/rows; echo x >> d/rows; touch d/new; rm -f d/rows"
    looked = bob.shell(f"({change}) 2> /dev/null; cat d/*", "--input", "d=corpus")
    assert looked.stdout.strip() == "rows"
    write(bob.home / "copy", {"rows": b"mine"})
    for command in ("push copy corpus", "rm corpus", "share corpus --with others"):
        assert bob.run("artifact", *command.split(), check=False).returncode, command

    assert anna.json("artifact", "share", "corpus", "--without", "vision")["groups"] == []
    assert bob.run("artifact", "get", "corpus", "again/", check=False).returncode
