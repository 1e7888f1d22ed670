"""Runs on a machine of run_machines.py. Writes a key COUNT times through its own replica, and
prints the times of each write.

usage: time_writes.py COUNT
"""

import http.client
import json
import ssl
import sys
import time
from pathlib import Path

HTTP_PORT = 30051
ATTEMPTS_MAX = 300
ATTEMPT_TIMEOUT_S = 0.5
PAUSE_S = 0.05


def write(connection: http.client.HTTPConnection, token: str) -> None:
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    for _ in range(ATTEMPTS_MAX):
        try:
            connection.request("POST", "/v3/kv/put", '{"key": "cHJvYmU="}', headers)
            response = connection.getresponse()
            answer = response.read()
        except TimeoutError:
            answer = b"no answer"
            connection.close()
            continue
        if response.status == http.client.OK:
            return
        time.sleep(PAUSE_S)
    sys.exit(f"failed to write: {answer!r}")


def main() -> None:
    access = json.loads((Path.home() / ".config/raftgrid/access.json").read_text())
    context = ssl.create_default_context(cadata=access["ca"])
    connection = http.client.HTTPSConnection(
        "localhost", HTTP_PORT, timeout=ATTEMPT_TIMEOUT_S, context=context
    )
    for _ in range(int(sys.argv[1])):
        began = time.monotonic()
        write(connection, access["token"])
        ended = time.monotonic()
        print(json.dumps({"seconds": ended - began, "ended": ended}))


if __name__ == "__main__":
    main()
