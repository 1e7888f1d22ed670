"""`raftgrid.serve` joins a cluster with an invitation."""

import hashlib
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from raftgrid import serve
from raftgrid._client.access_file import Access
from raftgrid._generated import task_pb2, types_pb2
from raftgrid.serve import _final_report, _identity

INVITATION = "rgj_" + "1a" * 32
SRC = str(Path(__file__).parents[2] / "src")
TIMEOUT_S = 120


@pytest.fixture
def invitation(secure, tmp_path):
    return secure.access_file(tmp_path / "join.json", token=INVITATION)


def stored_token(folder):
    return json.loads((folder / "identity.json").read_text())["token"]


def test_the_token_is_stored_before_the_call_and_a_lost_answer_is_repeated(
    secure, invitation, tmp_path
):
    seen = []

    def on_join(request, context):
        seen.append((stored_token(tmp_path), request.token_sha256))
        if len(seen) == 1:
            context.abort(grpc.StatusCode.UNAVAILABLE, "the answer got lost")

    secure.on_join = on_join
    token = _identity.join(tmp_path, [], "n", invitation).token.secret
    assert re.fullmatch("rgn_[0-9a-f]{64}", token)
    assert seen == [(token, hashlib.sha256(token.encode()).digest())] * 2
    assert secure.calls == [("Join", f"Bearer {INVITATION}")] * 2
    assert (tmp_path / "identity.json").stat().st_mode & 0o777 == 0o600


def test_a_later_start_needs_no_invitation(secure, invitation, tmp_path):
    token = _identity.join(tmp_path, [], "n", invitation).token.secret
    os.remove(invitation)
    for access in (_identity.load(tmp_path, []), _identity.join(tmp_path, [], "n", invitation)):
        assert (access.token.secret, access.endpoints, access.ca) == (
            token,
            [secure.address],
            secure.ca,
        )


def test_a_revoked_token_is_never_registered_again(secure, invitation, tmp_path):
    first = _identity.join(tmp_path, [], "n", invitation).token
    secure.workers.clear()
    second = _identity.join(tmp_path, [], "n", invitation).token
    assert first.secret != second.secret == stored_token(tmp_path) and list(secure.workers) == [
        second.sha256()
    ]


def test_a_refused_invitation_ends_the_worker(secure, invitation, tmp_path):
    secure.refusals = [
        lambda context: context.abort(grpc.StatusCode.FAILED_PRECONDITION, "it is used up")
    ]
    with pytest.raises(SystemExit, match="failed to join: it is used up"):
        serve.run({}, node_id="n", directory=str(tmp_path / "w"), join=invitation)


def test_the_last_report_of_a_server_has_the_workers_token(secure, invitation, tmp_path):
    _identity.join(tmp_path, [], "n", invitation)
    report = task_pb2.ReportTaskResultRequest(task_id="t")
    assert (
        _final_report.main(
            [secure.address, str(tmp_path), report.SerializeToString().hex(), "n", "1", "75"]
        )
        == 75
    )
    assert secure.reports.get_nowait() == report


@pytest.mark.processes
def test_each_call_has_the_workers_token_and_a_revoked_worker_ends(secure, invitation, tmp_path):
    secure.tasks = [types_pb2.Task(task_id="t", lease_epoch=7, task_type="text", task_data=b"1")]
    line = [
        sys.executable,
        "-m",
        "raftgrid.serve",
        "--function=text=json:dumps",
        "--join=-",
        "--dir",
        tmp_path / "w",
    ]
    with open(invitation) as stdin:
        worker = subprocess.Popen(
            line, stdin=stdin, stderr=subprocess.PIPE, env={**os.environ, "PYTHONPATH": SRC}
        )
    try:
        report = secure.reports.get(timeout=TIMEOUT_S)
        secure.workers.clear()
        log = worker.communicate(timeout=TIMEOUT_S)[1].decode()
    finally:
        worker.kill()
    assert (report.final_status, report.result_data) == (types_pb2.COMPLETED, '"1"')
    assert worker.returncode == 1 and "--join FILE" in log and not re.search("rg[jnt]_", log)
    own = Access.read(tmp_path / "w/identity.json").token.to_header()
    assert set(secure.calls) == {
        ("Join", f"Bearer {INVITATION}"),
        ("Heartbeat", own),
        ("Session", own),
    }
