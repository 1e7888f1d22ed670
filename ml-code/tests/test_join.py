"""Workers in Python that join a cluster with an invitation."""

import hashlib
import io
import json
import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import grpc
import pytest

from raftgrid import _final_report, _identity, agent
from raftgrid._access import Access
from raftgrid._groups import key_prefix
from raftgrid._proto import task_pb2, types_pb2

INVITATION = "rgj_" + "1a" * 32
SRC = str(Path(__file__).parent.parent / "src")
PATIENCE_S = 120


@pytest.fixture
def invitation(secure, tmp_path):
    return secure.access_file(tmp_path / "join.json", token=INVITATION)


def stored_token(folder):
    return json.loads((folder / "identity.json").read_text())["token"]


def test_the_token_is_stored_before_the_call_and_a_lost_answer_is_repeated(secure, invitation, tmp_path):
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
        assert (access.token.secret, access.endpoints, access.ca) == (token, [secure.address], secure.ca)


def test_a_revoked_token_is_never_registered_again(secure, invitation, tmp_path):
    first = _identity.join(tmp_path, [], "n", invitation).token
    secure.workers.clear()
    second = _identity.join(tmp_path, [], "n", invitation).token
    assert first.secret != second.secret == stored_token(tmp_path) and list(secure.workers) == [second.sha256()]


def test_a_refused_invitation_ends_the_worker(secure, invitation, tmp_path):
    secure.refusals = [lambda context: context.abort(grpc.StatusCode.FAILED_PRECONDITION, "it is used up")]
    with pytest.raises(SystemExit, match="failed to join: it is used up"):
        agent.Agent(agent._options(["--join", invitation, "--dir", str(tmp_path / "w")]))


def test_the_last_report_of_a_server_has_the_workers_token(secure, invitation, tmp_path):
    _identity.join(tmp_path, [], "n", invitation)
    report = task_pb2.ReportTaskResultRequest(task_id="t")
    assert _final_report.main([secure.address, str(tmp_path), report.SerializeToString().hex(), "n", "1", "75"]) == 75
    assert secure.reports.get_nowait() == report


def test_only_other_groups_than_the_shared_one_have_a_key_prefix():
    assert [key_prefix(name) for name in ("vision/anna", "shared/anna", "anna", "")] == ["groups/vision/", "", "", ""]


def bundle_with(script):
    data, member = io.BytesIO(), tarfile.TarInfo("main.py")
    member.size = len(script)
    with tarfile.open(fileobj=data, mode="w") as tar:
        tar.addfile(member, io.BytesIO(script))
    return data.getvalue()


@pytest.mark.processes
def test_a_task_runs_with_its_own_token_and_a_revoked_worker_ends(secure, invitation, tmp_path):
    secure.store.by_id["1"] = bundle_with(b"from raftgrid.kv import Keys; print(Keys.for_task().put('k', b'v'))")
    task = dict(task_id="t", lease_epoch=7, task_type="python", principal="vision/anna")
    secure.tasks = [types_pb2.Task(**task, task_data=b'{"script": "main.py"}', spec={"bundle_artifact": "1"})]
    line = [sys.executable, "-m", "raftgrid.agent", "--join", "-", "--dir", tmp_path / "w"]
    with open(invitation) as stdin:
        worker = subprocess.Popen(line, stdin=stdin, stderr=subprocess.PIPE, env={**os.environ, "PYTHONPATH": SRC})
    try:
        report = secure.reports.get(timeout=PATIENCE_S)
        secure.workers.clear()
        log = worker.communicate(timeout=PATIENCE_S)[1].decode()
    finally:
        worker.kill()
    assert report.final_status == types_pb2.COMPLETED and report.log_artifact, report
    assert list(secure.table.rows) == ["groups/vision/k"]
    assert worker.returncode == 1 and "--join FILE" in log and not re.search("rg[jnt]_", log)

    def methods(header):
        return {method for method, sent in secure.calls if sent == header}

    own = Access.read(tmp_path / "w/identity.json").token
    assert methods(own.to_header()) <= {"Heartbeat", "PollTask", "StartTask", "AppendLog", "ReportTaskResult"}
    assert methods(own.for_task("t", 7).to_header()) >= {"Get", "Add", "Put"}
    assert methods(None) == set()
