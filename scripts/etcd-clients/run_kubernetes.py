"""Runs kube-apiserver on a secured cluster, through kills of the leader and a restart with 200 MB
of secrets."""

import base64
import hashlib
import http.client
import json
import os
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from secured import Cluster, arguments, as_flags, secured_cluster
from steps import TIMEOUT_S, check, install, run, wait_for

PACKAGES = ["kubernetes-server=1.34.3", "etcd=3.4", "openssl>=3"]
MAPS = "/api/v1/namespaces/default/configmaps"
SECRETS = "/api/v1/namespaces/default/secrets"
# Large values are artifacts, and small ones are rows. Each kind alone exceeds an ordinary response.
SECRET_SIZES = [1_000_000] * 160 + [20_000] * 2_000
# A replica holds a response twice, and may be asked again before it has sent the first.
MEMORY_MIB_MAX = 1_500


class ApiServer:
    def __init__(self, cluster: Cluster, certificate: Path, key: Path) -> None:
        self.cluster = cluster
        self.port = next(cluster.ports)
        folder = cluster.dir
        run(cluster.tools / "openssl", "genrsa", "-out", folder / "accounts.key", 2048)
        self.token = os.urandom(16).hex()
        (folder / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        self.flags = {
            # kubeadm gives it these four flags for an external etcd.
            "etcd-servers": ",".join(
                f"https://127.0.0.1:{port}" for port in cluster.client.values()
            ),
            "etcd-cafile": cluster.ca,
            "etcd-certfile": certificate,
            "etcd-keyfile": key,
            "etcd-compaction-interval": "10s",
            "bind-address": "127.0.0.1",
            "secure-port": self.port,
            "advertise-address": "192.0.2.1",
            "cert-dir": folder / "api",
            "token-auth-file": folder / "tokens",
            "service-account-key-file": folder / "accounts.key",
            "service-account-signing-key-file": folder / "accounts.key",
            "service-account-issuer": "https://issuer.test",
            "service-cluster-ip-range": "10.96.0.0/16",
        }

    def start(self) -> None:
        self.cluster.start("api", self.cluster.tools / "kube-apiserver", *as_flags(self.flags))
        wait_for("kube-apiserver is ready", self._is_ready)

    def _is_ready(self) -> bool:
        assert self.cluster.processes["api"].poll() is None, "kube-apiserver has ended"
        return self.open("GET", "/readyz").status == 200

    def open(self, verb: str, path: str, body: object = None) -> http.client.HTTPResponse:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(self.cluster.dir / "api/apiserver.crt")
        link = http.client.HTTPSConnection("127.0.0.1", self.port, context=tls, timeout=TIMEOUT_S)
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        link.request(verb, path, None if body is None else json.dumps(body), headers)
        return link.getresponse()

    def call(self, verb: str, path: str, body: object = None) -> Any:
        response = self.open(verb, path, body)
        text = response.read()
        if response.status >= 300:
            raise ConnectionError(f"{verb} {path}: {response.status} {text[:300]!r}")
        return json.loads(text)

    def pages(self, path: str, limit: int) -> list[Any]:
        pages = [self.call("GET", f"{path}?limit={limit}")]
        while token := pages[-1]["metadata"].get("continue"):
            pages.append(self.call("GET", f"{path}?limit={limit}&continue={token}"))
        return pages


def check_logins(cluster: Cluster, certificate: Path, key: Path) -> None:
    def etcdctl(certificate: Path, key: Path, *words: str) -> bool:
        files = ("--cacert", cluster.ca, "--cert", certificate, "--key", key)
        try:
            run(
                cluster.tools / "etcdctl",
                f"--endpoints=https://127.0.0.1:{cluster.client[1]}",
                *files,
                *words,
            )
        except ChildProcessError:
            return False
        return True

    health = ("endpoint", "health", "--cluster")
    wait_for("all listed members are healthy over TLS", lambda: etcdctl(certificate, key, *health))
    of_replica = (cluster.ca.with_name("node-1.pem"), cluster.ca.with_name("node-1-key.pem"))
    check(not etcdctl(*of_replica, "get", "k"), "a replica's certificate doesn't log in")


def check_pages(api: ApiServer) -> None:
    names = [f"m{number:03}" for number in range(300)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: api.call("POST", MAPS, {"metadata": {"name": name}}), names))
    pages = api.pages(MAPS, 50)
    check(
        [item["metadata"]["name"] for page in pages for item in page["items"]] == names,
        "pages have each object",
    )
    left = [page["metadata"].get("remainingItemCount", 0) for page in pages]
    check(left == [250, 200, 150, 100, 50, 0], "each page counts the remaining objects")
    old = f"{MAPS}?limit=50&continue={pages[0]['metadata']['continue']}"
    wait_for("kube-apiserver compacts the history", lambda: api.open("GET", old).status == 410)


def check_watch(api: ApiServer) -> None:
    """Counts up in an object while leaders are killed. A watch must get each number once."""
    created = api.call("POST", MAPS, {"metadata": {"name": "counter"}, "data": {"n": "0"}})
    start = created["metadata"]["resourceVersion"]
    events = api.open(
        "GET", f"{MAPS}?watch=1&resourceVersion={start}&fieldSelector=metadata.name=counter"
    )
    acknowledged = [0]
    done = threading.Event()

    def count() -> None:
        while not done.wait(0.05):
            try:
                counter = api.call("GET", f"{MAPS}/counter")
                counter["data"]["n"] = str(int(counter["data"]["n"]) + 1)
                acknowledged.append(int(api.call("PUT", f"{MAPS}/counter", counter)["data"]["n"]))
            except ConnectionError:
                # The next read shows whether the update took effect.
                continue

    def await_updates(what: str) -> None:
        wanted = len(acknowledged) + 20
        wait_for(what, lambda: len(acknowledged) >= wanted)

    writer = threading.Thread(target=count, daemon=True)
    writer.start()
    for _ in range(2):
        leader = wait_for("there is a leader", api.cluster.leader)
        api.cluster.kill(leader)
        await_updates(f"updates continue after a kill of leader {leader}")
        api.cluster.start_replica(leader)
    done.set()
    writer.join()
    check(acknowledged == sorted(set(acknowledged)), "no acknowledged update was lost")
    seen = [
        int(json.loads(events.readline())["object"]["data"]["n"]) for _ in range(acknowledged[-1])
    ]
    check(
        seen == list(range(1, acknowledged[-1] + 1)),
        f"the watch got all {len(seen)} updates once and in order",
    )


def check_secrets(api: ApiServer) -> None:
    def digest(secret: Any) -> tuple[str, str]:
        return secret["metadata"]["name"], hashlib.sha256(secret["data"]["k"].encode()).hexdigest()

    def create(number: int) -> tuple[str, str]:
        data = {"k": base64.b64encode(os.urandom(SECRET_SIZES[number])).decode()}
        secret = {"metadata": {"name": f"s{number}"}, "data": data}
        api.call("POST", SECRETS, secret)
        return digest(secret)

    with ThreadPoolExecutor(4) as pool:
        written = dict(pool.map(create, range(len(SECRET_SIZES))))
    print(
        f"wrote {len(written)} secrets with {sum(SECRET_SIZES) // 10**6} MB; restarting everything",
        flush=True,
    )
    cluster = api.cluster
    for name in list(cluster.processes):
        cluster.kill(name)
    for node in cluster.client:
        cluster.start_replica(node)
    wait_for("the replicas have a leader", cluster.leader)
    api.start()
    listed = dict(digest(secret) for page in api.pages(SECRETS, 500) for secret in page["items"])
    check(listed == written, "all secrets have their content")
    watch = api.open("GET", f"{SECRETS}?watch=1&fieldSelector=metadata.name=s0")
    check(
        watch.status == 200 and json.loads(watch.readline())["type"] == "ADDED",
        "secrets can be watched",
    )
    used = cluster.peak_memory_mib()
    check(
        used <= MEMORY_MIB_MAX,
        f"no replica used more than {MEMORY_MIB_MAX} MiB (the most was {used})",
    )


def main() -> None:
    given = arguments(__doc__)
    tools = install(given.cache / "kubernetes", PACKAGES, [])
    if given.install_only:
        return
    with secured_cluster(given.bin, tools) as cluster:
        # Only an operator may compact the history.
        certificate, key = cluster.add_user_with_certificate("kube-apiserver", "operator")
        check_logins(cluster, certificate, key)
        api = ApiServer(cluster, certificate, key)
        api.start()
        check_pages(api)
        check_watch(api)
        check_secrets(api)


if __name__ == "__main__":
    main()
