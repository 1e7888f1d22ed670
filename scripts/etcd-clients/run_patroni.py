"""Runs two PostgreSQL servers under Patroni on a secured cluster. Kills each replica, and then the
primary."""

import contextlib
import json
import os
import signal

from secured import Cluster, arguments, secured_cluster
from steps import check, install, run, wait_for

PACKAGES = ["postgresql=18", "python=3.12", "pip", "openssl>=3"]
PYPI = ["patroni[etcd3,psycopg3]==4.1.5", "etcd3gw==2.8.0"]
# PostgreSQL refuses root. In a user namespace, root looks like `nobody`, and can still read its own
# files.
NOT_AS_ROOT = (
    ["unshare", "--user", "--map-user=65534", "--map-group=65534"] if os.getuid() == 0 else []
)
ETCD3GW = """
import os, sys, etcd3gw
client = etcd3gw.client("localhost", int(sys.argv[1]), *sys.argv[2:], protocol="https")
client.session.trust_env = False
events, cancel = client.watch("gw", start_revision=1)
client.put("gw", "value", client.lease(60))
assert client.get("gw") == [b"value"] and next(events)["kv"]["value"] == b"value"
with client.lock("gw") as lock:
    assert lock.is_acquired() and not client.lock("gw").acquire()
os._exit(0)
"""


class Server:
    """One Patroni with its PostgreSQL."""

    def __init__(self, cluster: Cluster, name: str, login: dict[str, str]) -> None:
        self.cluster = cluster
        self.name = name
        self.home = cluster.dir / name
        self.port = next(cluster.ports)
        self.rest_port = next(cluster.ports)
        self.home.mkdir()
        # It gets one address, and must learn the others from the list of members.
        etcd = {
            "host": f"localhost:{cluster.http[1]}",
            "protocol": "https",
            "cacert": str(cluster.ca),
            **login,
        }
        # Patroni refuses 127.0.0.1 as an address for others.
        address, rest_address = (f"127.0.0.2:{port}" for port in (self.port, self.rest_port))
        users = {"superuser": {"username": "postgres"}, "replication": {"username": "copy"}}
        config = {
            "scope": "pg",
            "name": name,
            "etcd3": etcd,
            "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}},
            "restapi": {"listen": rest_address, "connect_address": rest_address},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.home / "data"),
                "pgpass": str(self.home / "pgpass"),
                "authentication": users,
                "pg_hba": [
                    "local all all trust",
                    "host all all 127.0.0.0/8 trust",
                    "host replication all 127.0.0.0/8 trust",
                ],
                "parameters": {"unix_socket_directories": str(self.home)},
            },
        }
        (self.home / "patroni.yml").write_text(json.dumps(config))

    def start(self) -> None:
        self.cluster.start(
            self.name, *NOT_AS_ROOT, self.cluster.tools / "patroni", self.home / "patroni.yml"
        )

    def kill(self) -> None:
        if self.name in self.cluster.processes:
            self.cluster.kill(self.name)
        with contextlib.suppress(OSError):
            os.kill(int((self.home / "data/postmaster.pid").read_text().split()[0]), signal.SIGQUIT)

    def sql(self, statement: str) -> str:
        target = f"host=127.0.0.2 port={self.port} user=postgres"
        return run(
            self.cluster.tools / "psql", "--no-psqlrc", "-tA", target, "-c", statement
        ).strip()

    def is_primary(self) -> bool:
        return self.sql("select pg_is_in_recovery()") == "f"

    def rounds(self) -> int:
        """Counts the rounds in which Patroni has renewed its lock, or followed the leader."""
        return self.cluster.log(self.name).read_text().count("no action. I am")


def check_kill_of_replica(cluster: Cluster, node: int, servers: list[Server]) -> None:
    cluster.kill(node)
    wanted = {server: server.rounds() + 5 for server in servers}
    wait_for(
        f"Patroni continues without replica {node}",
        lambda: all(it.rounds() >= wanted[it] for it in servers),
    )
    cluster.start_replica(node)
    wait_for(
        f"replica {node} is healthy again",
        lambda: cluster.curl(node, "/health")["health"] == "true",
    )


def check_failover(cluster: Cluster, first: Server, second: Server) -> None:
    first.start()
    wait_for("Patroni elects the first server", lambda: first.rounds() > 0 and first.is_primary())
    first.sql("create table kept as select 42 as answer")
    second.start()
    wait_for("the second server follows it", lambda: second.sql("select answer from kept") == "42")
    for node in cluster.client:
        check_kill_of_replica(cluster, node, [first, second])
    check([first.is_primary(), second.is_primary()] == [True, False], "the roles are unchanged")
    check(
        "demot" not in cluster.log(first.name).read_text().lower(), "the primary never stepped down"
    )

    first.kill()
    wait_for("the second server takes over when the lease has ended", second.is_primary)
    check(
        second.sql("update kept set answer = answer + 1 returning answer").startswith("43"),
        "it takes writes",
    )
    first.start()
    wait_for(
        "the first server returns, and follows it",
        lambda: first.sql("select answer from kept") == "43",
    )


def main() -> None:
    given = arguments(__doc__)
    tools = install(given.cache / "patroni", PACKAGES, PYPI)
    if given.install_only:
        return
    with secured_cluster(given.bin, tools) as cluster, contextlib.ExitStack() as cleanup:
        certificate, key = cluster.add_user_with_certificate("one", "submitter")
        token = json.loads(cluster.gridctl("user", "add", "two", "--role", "submitter"))["token"]
        first = Server(cluster, "one", {"cert": str(certificate), "key": str(key)})
        second = Server(cluster, "two", {"username": "two", "password": token})
        cleanup.callback(first.kill)
        cleanup.callback(second.kill)
        check_failover(cluster, first, second)
        run(
            "timeout",
            60,
            tools / "python",
            "-c",
            ETCD3GW,
            cluster.http[1],
            cluster.ca,
            key,
            certificate,
        )
        print("ok   etcd3gw writes, reads, watches and locks")


if __name__ == "__main__":
    main()
