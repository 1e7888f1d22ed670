"""`python -m raftgrid.export` with a scripted cluster and the real libraries."""

import json
import struct
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from servicers import add_servicer

from raftgrid import export
from raftgrid._common.services import Service
from raftgrid._generated import job_pb2


class Jobs:
    """Has the job `digits`. Each Get first applies the next of `changes` to it."""

    def __init__(self):
        self.job = job_pb2.Job(
            job_id="digits", phase=job_pb2.JOB_RUNNING, created_at_ms=500, rounds_committed=3
        )
        self.job.spec.type = "train"
        self.job.spec.train.shards = 6
        self.changes = []

    def Get(self, request, context):
        for name, value in (self.changes.pop(0) if self.changes else {}).items():
            setattr(self.job, name, value)
        return job_pb2.GetJobResponse(job=self.job, found=request.job_id == "digits")

    def Curves(self, request, context):
        page = job_pb2.JobCurvesResponse()
        end = min(request.from_round + 2, self.job.rounds_committed)
        for number in range(request.from_round, end):
            metrics = json.dumps({"loss": number / 2, "val/top@5": 1})
            page.rounds.add(round=number, metrics_json=metrics, committed_at_ms=1000 * (number + 1))
        page.next_round = end if end < self.job.rounds_committed else 0
        return page


@pytest.fixture
def jobs(monkeypatch):
    service = Jobs()
    server = grpc.server(ThreadPoolExecutor(1))
    add_servicer(server, Service(job_pb2, "JobService"), service)
    monkeypatch.setenv("RAFTGRID_ENDPOINTS", f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
    monkeypatch.setattr(export, "_POLL_INTERVAL_S", 0)
    server.start()
    yield service
    server.stop(None)


def losses(folder):
    """Returns (step, time, value) from the event files of TensorBoard."""
    from tensorboardX.proto.event_pb2 import Event

    data = b"".join(path.read_bytes() for path in sorted(folder.iterdir()))
    found = []
    while data:
        (size,) = struct.unpack_from("<Q", data)
        event = Event.FromString(data[12 : 12 + size])
        data = data[16 + size :]
        found += [
            (event.step, event.wall_time, it.simple_value)
            for it in event.summary.value
            if it.tag == "loss"
        ]
    return found


def test_follow_writes_each_round_once_until_the_job_has_ended(jobs, tmp_path):
    pytest.importorskip("tensorboardX")
    jobs.changes = [
        {},
        {"phase": job_pb2.JOB_PAUSED},
        {"rounds_committed": 6, "phase": job_pb2.JOB_COMPLETED},
    ]
    assert export.main(["digits", "--tensorboard", str(tmp_path), "--follow"]) == 0
    assert losses(tmp_path / "digits") == [
        (number + 1, number + 1, number / 2) for number in range(6)
    ]


def test_follow_stops_if_another_job_takes_the_name(jobs, tmp_path, capsys):
    pytest.importorskip("tensorboardX")
    jobs.changes = [{}, {"created_at_ms": 900, "rounds_committed": 6}]
    assert export.main(["digits", "--tensorboard", str(tmp_path), "--follow"]) == 1
    assert "was replaced" in capsys.readouterr().err and len(losses(tmp_path / "digits")) == 3


def test_a_second_export_continues_the_run_in_mlflow(jobs, tmp_path, monkeypatch):
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    mlflow = pytest.importorskip("mlflow")
    uri = (tmp_path / "runs").as_uri()
    client = mlflow.MlflowClient(uri)

    def runs():
        assert export.main(["digits", "--mlflow", uri, "--experiment", "tests"]) == 0
        return client.search_runs([client.get_experiment_by_name("tests").experiment_id])

    assert [run.info.status for run in runs()] == ["RUNNING"]
    jobs.changes = [{"rounds_committed": 5, "phase": job_pb2.JOB_CANCELLED, "finished_at_ms": 9000}]
    (run,) = runs()
    assert (run.info.run_name, run.info.status, run.info.end_time) == ("digits", "KILLED", 9000)
    assert run.data.params["shards"] == "6" and run.data.metrics["val/top_5"] == 1
    found = [
        (it.step, it.timestamp, it.value)
        for it in client.get_metric_history(run.info.run_id, "loss")
    ]
    assert found == [(number + 1, 1000 * (number + 1), number / 2) for number in range(5)]
    jobs.changes = [{"created_at_ms": 10_000}]
    assert len(runs()) == 2, "a new job with the same name gets its own run"


def test_names_are_made_valid_for_mlflow():
    names = ["val/loss", "", "/a//b/", "../a", "a(b)", "x" * 300]
    assert [export._mlflow_name(name) for name in names] == [
        "val/loss",
        "_",
        "_/a/_/b/_",
        "_/a",
        "a_b_",
        "x" * 249,
    ]


def test_each_error_is_one_line_that_says_what_to_do(jobs, tmp_path, monkeypatch, capsys):
    def error(job, flag):
        assert export.main([job, flag, str(tmp_path)]) == 1
        (line,) = capsys.readouterr().err.splitlines()
        return line

    monkeypatch.setitem(sys.modules, "tensorboardX", None)
    monkeypatch.setitem(sys.modules, "mlflow", None)
    assert "pip install 'raftgrid[tensorboard]'" in error("digits", "--tensorboard")
    assert "pip install 'raftgrid[mlflow]'" in error("digits", "--mlflow")
    assert "gridctl job ls" in error("other", "--mlflow")
    jobs.job.spec.type = "command"
    assert "only train jobs" in error("digits", "--mlflow")


@pytest.mark.processes
def test_wandb_gets_each_round_once_in_its_offline_mode(jobs, tmp_path, monkeypatch, spawn):
    pytest.importorskip("wandb")
    from wandb.proto.wandb_internal_pb2 import Record

    for name in ("DIR", "CACHE_DIR", "CONFIG_DIR", "DATA_DIR"):
        monkeypatch.setenv(f"WANDB_{name}", str(tmp_path))
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    jobs.job.spec.task_data = b'{"config": {"lr": 0.5}}'
    jobs.changes = [{}, {"rounds_committed": 5, "phase": job_pb2.JOB_FAILED}]
    assert spawn("-m", "raftgrid.export", "digits", "--wandb", "tests", "--follow").wait() == 0
    (file,) = tmp_path.glob("wandb/offline-run-*/*.wandb")
    # After a header of 7 bytes, it has the log format of LevelDB. This one is shorter than a block.
    data = file.read_bytes()[7:]
    records = []
    while data:
        (size,) = struct.unpack_from("<H", data, 4)
        records = [*records, Record.FromString(data[7 : 7 + size])]
        data = data[7 + size :]
    rows = [
        {"".join([it.key, *it.nested_key]): json.loads(it.value_json) for it in record.history.item}
        for record in records
    ]
    found = [(row["_step"], row["_timestamp"], row["loss"]) for row in rows if row]
    assert found == [(number + 1, number + 1, number / 2) for number in range(5)]
    run = next(record.run for record in records if record.HasField("run"))
    config = {it.key: it.value_json for it in run.config.update}
    assert (run.project, run.display_name, config["lr"], config["shards"]) == (
        "tests",
        "digits",
        "0.5",
        "6",
    )
    assert [record.exit.exit_code for record in records if record.HasField("exit")] == [1]
