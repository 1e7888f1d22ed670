"""Attacks on the privacy of sites. Each one also runs without privacy, and must then succeed."""

import base64
import importlib.util
import json
import multiprocessing
import shutil
from pathlib import Path

import pytest
from test_flower import make_app, until

import raftgrid
from raftgrid.seeds import new_secret, seed_generators

HERE = Path(__file__).parent
NODE_UNAVAILABLE = 5
both_modes = pytest.mark.parametrize(
    "mode", [[], ["--reproducible"]], ids=["private", "reproducible"]
)


def run_app(grid, folder, server, client, *flags):
    app = make_app(folder, server, client=f"private_apps:{client}")
    shutil.copy(HERE / "private_apps.py", app)
    project = app / "pyproject.toml"
    project.write_text(project.read_text().replace("flower_apps:", "private_apps:"))
    return grid.run("flower", "run", app, "--name", "run", *flags)


@pytest.mark.campaign
@both_modes
def test_the_server_cannot_subtract_the_noise(marks, cluster, mode):
    done = run_app(cluster(workers=1), marks, "subtract_noise", "noisy", "--nodes", 1, *mode)
    is_exposed = bool(mode)
    assert json.loads((marks / "found").read_text()) == {"data": is_exposed, "server": is_exposed}
    assert (
        "differential privacy and secure aggregation protect nothing" in done.stderr
    ) == is_exposed


def spellings(key):
    """Returns the key as bytes, in hexadecimal digits, and in base64 at each of the three
    offsets."""
    shifted = [key[start:] for start in range(3)]
    return [
        key,
        key.hex().encode(),
        *(base64.b64encode(each[: len(each) // 3 * 3]) for each in shifted),
    ]


@pytest.mark.campaign
@both_modes
def test_no_reader_finds_a_key_of_secure_aggregation(marks, cluster, mode):
    grid = cluster()
    run_app(grid, marks, "aggregate_securely", "masked", "--nodes", 3, "--detach", *mode)
    until((marks / "aggregated").exists)
    names = [word for word in grid.run("kv", "ls").stdout.split() if "run/" in word]
    places = {"keys": "".join(grid.run("kv", "get", name).stdout for name in names).encode()}
    (marks / "read").touch()
    grid.run("job", "wait", "run")
    places["logs"] = "".join(
        grid.run("task", "logs", f"run/supernode-{node}").stdout for node in range(3)
    ).encode()
    audit = grid.json("job", "audit", "run")
    grid.run("dev", "down")
    places["disks"] = b"".join(
        path.read_bytes() for path in grid.folder.rglob("*") if path.is_file()
    )

    keys = [(path.name.split()[1], path.read_bytes()) for path in marks.glob("key *")]
    assert {name for name, _ in keys} == {"sk1", "sk2", "rd_seed"}
    for place, data in places.items():
        found = {name for name, key in keys if any(spelling in data for spelling in spellings(key))}
        assert found == ({"sk1", "sk2", "rd_seed"} if mode else set()), place

    # The clients send 1, 2 and 3. Without its keys, the first one drops out of one round.
    assert json.loads((marks / "means").read_text()) == pytest.approx(
        [2, 2] if mode else [2.5, 2], abs=0.01
    )
    assert (audit["reproducible"], audit["differences"]) == ("yes" if mode else "no", [])
    assert len(audit["losses"]) == (0 if mode else 1)
    if not mode:
        site = b"".join(path.read_bytes() for path in (marks / "site").glob("*.log"))
        assert all(key.hex().encode() in site for _, key in keys)
        assert not list((marks / "site").glob("*.state"))


@pytest.mark.campaign
def test_a_private_supernode_keeps_its_state_or_says_that_it_is_lost(marks, cluster):
    grid = cluster()
    log = run_app(grid, marks, "count_through_kills", "counting", "--nodes", 1).stdout
    # The third message counts once, and gets no second reply. After the move, the state is empty.
    expected = [{"count": 1}, {"count": 2}, NODE_UNAVAILABLE, {"count": 4}, {"count": 1}]
    assert json.loads((marks / "counts").read_text()) == expected
    audit = grid.json("job", "audit", "run")
    reply, state = audit["losses"]
    assert reply.startswith(
        "message 3 to supernode-0: the SuperNode stopped while it sent its reply"
    )
    assert state.startswith(
        "message 5 to supernode-0: the SuperNode restarted on a machine without its context.state"
    )
    assert f"warning: {state}" in log and state in grid.run("job", "audit", "run").stdout
    assert (audit["replayed"], audit["differences"], audit["reproducible"]) == (4, [], "no")
    assert "run/" not in grid.run("kv", "ls").stdout


def train_with_opacus():
    import opacus_job

    return opacus_job.train(raftgrid.init(rounds=3, num_shards=2, seed=5))


def predict_opacus():
    """Trains in a fork. Later tests have jobs that aren't private, and a simulated device, which
    must exist before the first backward pass."""
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.apply(train_with_opacus)


@pytest.mark.campaign
@pytest.mark.filterwarnings("ignore")
def test_the_seed_of_a_private_job_predicts_nothing_of_opacus(cluster, tmp_path):
    if not importlib.util.find_spec("opacus"):
        pytest.skip("needs Opacus")
    predicted = predict_opacus()
    assert predicted == predict_opacus()

    grid = cluster(workers=2)
    folder = tmp_path / "code"
    folder.mkdir()
    sizes = ["--shards", 2, "--trainers", 2, "--rounds", 3, "--seed", 5, "--verify", 1]
    grid.run(
        "train",
        shutil.copy(HERE / "opacus_job.py", folder),
        "--name",
        "dp",
        *sizes,
        "--private",
        "--watch",
    )
    results = [
        grid.json("task", "describe", f"dp/trainer-{number}")["result"] for number in range(2)
    ]
    for kind in ("rows", "noise"):
        drawn = [tuple(each) for result in results if result for each in result[kind]]
        assert len(set(drawn)) == len(drawn) >= 6 and not set(drawn) & set(
            map(tuple, predicted[kind])
        )
    audit = grid.json("job", "audit", "dp")
    assert (audit["accepted"], audit["compared"], audit["mismatches"], audit["reproducible"]) == (
        6,
        0,
        0,
        "no",
    )
    assert "private" in audit["reproducible_reason"]


def test_a_secret_gives_pytorch_more_than_the_32_bits_of_its_seed():
    torch = pytest.importorskip("torch")
    secret = new_secret()

    def draw():
        seed_generators(secret)
        return torch.randn(8).tolist()

    drawn = draw()
    assert drawn == draw()
    torch.manual_seed(torch.initial_seed())
    assert not set(drawn) & set(torch.randn(8).tolist())
