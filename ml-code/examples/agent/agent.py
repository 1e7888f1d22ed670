"""An agent of your own. It takes tasks through raftpb.NodeService, without the package raftgrid.

    pip install grpcio-tools
    python agent.py my-agent 127.0.0.1:40051
    gridctl task run --type count-words --data '{"text": "to be or not to be"}'

It runs one task at a time, on a cluster without TLS and tokens. It doesn't stop a task that is
cancelled or has lost its lease: the cluster only ignores the result.
"""

import argparse
import json
import secrets
import sys
import threading
import time

import grpc

# This finds the file in sys.path, which has the folder of the script.
messages, services = grpc.protos_and_services("node_service.proto")

FUNCTIONS = {"count-words": lambda data: {"words": len(data["text"].split())}}
"""A function for each type of task. It takes the task's data, and returns the result."""
POLL_WAIT_MS = 1_000
CALL_TIMEOUT_S = 2.0
HEARTBEAT_MAX_S = 0.5
RETRY_PAUSE_S = 0.1
RETRIED = {"ABORTED", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "UNAVAILABLE"}


class Agent:
    def __init__(self, node_id, endpoints):
        self.node_id = node_id
        self.replicas = [
            services.NodeServiceStub(grpc.insecure_channel(endpoint)) for endpoint in endpoints
        ]
        self.preferred = 0
        self.boot_nonce = secrets.randbits(63) | 1
        self.incarnation = 0
        self.leases = []

    def call(self, method, request):
        """Tries the replicas in turn until one answers. All three calls are safe to repeat."""
        while True:
            number = self.preferred
            try:
                return getattr(self.replicas[number], method)(request, timeout=CALL_TIMEOUT_S)
            except grpc.RpcError as error:
                if error.code().name not in RETRIED:
                    raise
            self.preferred = (number + 1) % len(self.replicas)
            time.sleep(RETRY_PAUSE_S)

    def heartbeat(self):
        """Registers the node, or renews its lease. Then waits until the next heartbeat is due."""
        node = {"node_id": self.node_id, "capacity": {"slots": 1}, "task_types": list(FUNCTIONS)}
        request = messages.HeartbeatRequest(
            node_id=self.node_id,
            boot_nonce=self.boot_nonce,
            incarnation=self.incarnation,
            held=self.leases,
            node=None if self.incarnation else node,
        )
        response = self.call("Heartbeat", request)
        if response.acknowledged:
            if self.incarnation not in (0, response.incarnation):
                sys.exit(f"another agent has registered as {self.node_id}")
            self.incarnation = response.incarnation
        # Longer intervals are for agents that send a heartbeat as soon as they get a task.
        time.sleep(min(response.next_heartbeat_ms / 1000 or RETRY_PAUSE_S, HEARTBEAT_MAX_S))

    def take_tasks(self):
        request = messages.PollTaskRequest(
            node_id=self.node_id, incarnation=self.incarnation, wait_ms=POLL_WAIT_MS
        )
        while True:
            response = self.call("PollTask", request)
            if not response.has_task:
                continue
            task = response.task
            self.leases = [{"task_id": task.task_id, "epoch": task.lease_epoch}]
            try:
                self.call("ReportTaskResult", run(task))
            except grpc.RpcError as error:
                print(
                    f"the report of task {task.task_id} is refused: {error.details()}",
                    file=sys.stderr,
                )
            self.leases = []


def run(task):
    """Returns the report. With its epoch, the cluster can refuse the result of an old attempt."""
    try:
        result = FUNCTIONS[task.task_type](json.loads(task.task_data))
        outcome = {"final_status": "COMPLETED", "result_data": json.dumps(result)}
    except Exception as error:
        outcome = {"final_status": "FAILED", "exit_code": 1, "reason": repr(error)[:256]}
    return messages.ReportTaskResultRequest(
        task_id=task.task_id, lease_epoch=task.lease_epoch, **outcome
    )


def main():
    parser = argparse.ArgumentParser(description="Takes tasks through raftpb.NodeService.")
    parser.add_argument("node_id", help="name of the agent, unique in the cluster")
    parser.add_argument("endpoints", help="client addresses of the replicas, separated by commas")
    options = parser.parse_args()
    agent = Agent(options.node_id, options.endpoints.split(","))
    while not agent.incarnation:
        agent.heartbeat()
    # Tasks have a thread of their own, so that a long one doesn't delay the heartbeats.
    tasks = threading.Thread(target=agent.take_tasks, daemon=True)
    tasks.start()
    while tasks.is_alive():
        agent.heartbeat()
    sys.exit(1)


if __name__ == "__main__":
    main()
