"""Fits a line with GetModel and SendGradients, without the package raftgrid.

    pip install grpcio-tools numpy safetensors
    gridctl dev up --detach --workers 0
    python client.py --write-model first.safetensors
    gridctl artifact push first.safetensors
    python client.py --endpoint HOST:PORT --model ARTIFACT_ID

The cluster stores the model, applies the optimizer and keeps the ledger. This client only computes
gradients. It calls one replica without TLS, and it doesn't retry; ../agent shows how to do that.
"""

import argparse
import threading
import time

import grpc
import numpy as np
from safetensors.numpy import load, save, save_file

# This finds the file in sys.path, which has the folder of the script.
messages, services = grpc.protos_and_services("training.proto")

JOB = "line"
NODE = "gradient-client"
ROUNDS = 20
CHUNK_BYTES = 1 << 20
CALL_TIMEOUT_S = 60
PAUSE_S = 0.05
X = np.linspace(-1, 1, 100, dtype=np.float32)
Y = 3 * X


def submit(jobs, first_model):
    optimizer = {"algorithm": "sgd", "learning_rate": 1.0}
    train = {"shards": 1, "trainers": 1, "rounds": ROUNDS, "optimizer": optimizer}
    spec = {"name": JOB, "type": "train", "task_data": b'{"script": "client.py"}'}
    spec["train"] = {**train, "initial_model": first_model}
    jobs.Submit(messages.SubmitJobRequest(spec=spec), timeout=CALL_TIMEOUT_S)


def send_heartbeats(nodes):
    while True:
        nodes.Heartbeat(messages.NodeRequest(node_id=NODE), timeout=CALL_TIMEOUT_S)
        time.sleep(10 * PAUSE_S)


def take_task(nodes):
    request = messages.NodeRequest(node_id=NODE)
    while not (answer := nodes.PollTask(request, timeout=CALL_TIMEOUT_S)).has_task:
        time.sleep(PAUSE_S)
    return answer.task.task_id


def next_model(training, last):
    """Waits until the round is committed. A gradient belongs to the model that came last."""
    while True:
        chunks = training.GetModel(messages.ModelRequest(job_id=JOB), timeout=CALL_TIMEOUT_S)
        model = b"".join(chunk.data for chunk in chunks)
        if model != last:
            return model
        time.sleep(PAUSE_S)


def send_gradient(training, gradient):
    data = save(gradient)
    chunks = (
        messages.GradientChunk(job_id=JOB, worker_id=NODE, data=data[at : at + CHUNK_BYTES])
        for at in range(0, len(data), CHUNK_BYTES)
    )
    ack = training.SendGradients(chunks, timeout=CALL_TIMEOUT_S)
    if not ack.success:
        raise SystemExit(f"the cluster refused the gradient: {ack.reason}")


def train(channel, first_model):
    nodes = services.NodeServiceStub(channel)
    training = services.MLWorkerServiceStub(channel)
    submit(services.JobServiceStub(channel), first_model)
    threading.Thread(target=send_heartbeats, args=[nodes], daemon=True).start()
    task_id = take_task(nodes)
    model = next_model(training, None)
    for _ in range(ROUNDS):
        errors = load(model)["slope"] * X - Y
        send_gradient(training, {"slope": (errors * X).mean(keepdims=True)})
        model = next_model(training, model)
    report = messages.ReportTaskResultRequest(task_id=task_id, final_status="COMPLETED")
    nodes.ReportTaskResult(report, timeout=CALL_TIMEOUT_S)
    print(f"slope {load(model)['slope'][0]:.2f}")


def main():
    parser = argparse.ArgumentParser(description="Fits a line with GetModel and SendGradients.")
    parser.add_argument("--write-model", metavar="FILE", help="only write the first model")
    parser.add_argument("--model", help="id of the artifact with the first model")
    parser.add_argument("--endpoint", default="127.0.0.1:40051", help="address of a replica")
    options = parser.parse_args()
    if options.write_model:
        save_file({"slope": np.zeros(1, np.float32)}, options.write_model)
    elif options.model:
        train(grpc.insecure_channel(options.endpoint), options.model)
    else:
        parser.error("give --write-model or --model")


if __name__ == "__main__":
    main()
