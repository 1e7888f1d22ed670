"""The commands that transfer.py runs on its machines, besides gridctl.

transfer_clients.py tcp-serve HOST:PORT FILE
transfer_clients.py tcp-put|tcp-get|python-put|python-get HOST:PORT FILE
"""

import socket
import sys
from pathlib import Path

ARTIFACT = "from-python"
PUT = b"p"
GET = b"g"
BUFFER_BYTES = 1 << 20


def send(connection, path):
    with open(path, "rb") as file:
        connection.sendfile(file)
    connection.shutdown(socket.SHUT_WR)


def discard(connection):
    buffer = bytearray(BUFFER_BYTES)
    while connection.recv_into(buffer):
        pass


def tcp_serve(address, path):
    with socket.create_server(address) as server:
        while True:
            with server.accept()[0] as connection:
                if connection.recv(1) == GET:
                    send(connection, path)
                discard(connection)


def tcp_transfer(address, path, request):
    with socket.create_connection(address) as connection:
        connection.sendall(request)
        if request == PUT:
            send(connection, path)
        discard(connection)  # the server closes its side when the transfer is complete


def python_transfer(endpoint, path, request):
    # Imported here, so that plain TCP doesn't wait for gRPC and NumPy.
    from raftgrid._client import artifacts
    from raftgrid._client.control_plane import Client

    client = Client([endpoint])
    if request == PUT:
        artifacts.put(client, ARTIFACT, path.read_bytes(), "file")
    elif artifacts.get(client, ARTIFACT) is None:
        sys.exit(f"artifact {ARTIFACT} does not exist")


def main():
    command, endpoint, file = sys.argv[1:]
    host, port = endpoint.split(":")
    request = PUT if command.endswith("put") else GET
    if command == "tcp-serve":
        tcp_serve((host, int(port)), file)
    elif command.startswith("tcp"):
        tcp_transfer((host, int(port)), file, request)
    else:
        python_transfer(endpoint, Path(file), request)


if __name__ == "__main__":
    main()
