"""Runs tasks in podman and in apptainer, from a registry. A third worker has only a proxy."""

import os
from pathlib import Path

from box import ADDRESS, gridctl, in_box, model_of, shell, start, train
from steps import check, wait_for

IMAGE = "127.0.0.1:5000/raftgrid:1"
REGISTRY = (
    "version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/blobs}}\n"
    "http: {addr: '127.0.0.1:5000'}\n"
)
ENGINE = '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "runc"\n'
# The interface of NVIDIA's toolkit.
CDI = (
    '{"cdiVersion":"0.3.0","kind":"nvidia.com/gpu",'
    '"devices":[{"name":"0","containerEdits":{"env":["CARD=0"]}}]}'
)
# The outer shell and `cat` end at once.
SAVES = "(trap 'sleep 1; touch saved; exit' TERM; echo ready; sleep 600 & wait) | cat; true"


def start_cluster() -> None:
    shell("gridctl cluster certs --nodes 1 --dir certs; openssl rand -hex 32 >key")
    ports = f"--client-addr {ADDRESS}:40051 --http-addr off"
    keys = (
        "--tls-ca certs/ca.pem --tls-cert certs/node-1.pem --tls-key certs/node-1-key.pem "
        "--secrets-key-file key"
    )
    start("controld", f"controld --node-id 1 --bootstrap --data-dir data {ports} {keys}")
    wait_for(
        "the replica leads",
        lambda: (
            shell("gridctl login data/admin.json; gridctl node invite --uses 9 --out join.json")
            or 1
        ),
    )
    shell("echo open-sesame | gridctl secret put KEY; mkdir rows; echo 7 >rows/a")


def start_registry(image: Path) -> None:
    Path("registry.yml").write_text(REGISTRY)
    Path("engine.conf").write_text(ENGINE)
    Path("registries.conf").write_text(
        '[[registry]]\nlocation = "127.0.0.1:5000"\ninsecure = true\n'
    )
    shell(
        "mkdir -p /run/cdi .config/containers; cp registries.conf .config/containers; "
        f"echo '{CDI}' >/run/cdi/gpu.json"
    )
    os.environ |= {"CONTAINERS_CONF": os.path.abspath("engine.conf"), "APPTAINER_NO_HTTPS": "1"}
    # Root lacks it in some containers, and apptainer would insist on it.
    os.environ["APPTAINER_DROP_CAPS"] = "CAP_SYS_RESOURCE"
    start("registry", "docker-registry serve registry.yml")
    wait_for(
        "the registry has the image",
        lambda: shell(f"skopeo copy oci-archive:{image} docker://{IMAGE}"),
    )


def check_engine(engine: str, calm: str) -> None:
    start(
        engine,
        f"workerd --join join.json --dir {engine} --node-id {engine} --engine {engine} "
        "--gpus-simulated 1",
    )
    there = f"--require node={engine} --image {IMAGE}"
    run = f"timeout 600 gridctl task run {there}"
    said = shell(
        f"{run} --secret KEY --input rows=./rows -- sh -c 'which python; echo $KEY; "
        "cat $RAFTGRID_INPUTS/rows/a'"
    )
    check(
        "/opt/raftgrid/bin/python" in said and said.endswith("7\n"),
        f"{engine} runs the image, with inputs",
    )
    check("open-sesame" not in said, f"its log hides the secret: {said.split()}")
    if engine == "podman":
        check(shell(f"{run} --gpus 1 -- printenv CARD").endswith("0\n"), "the task has its GPU")
    greedy = "python -c 'import time; x = b\"x\" * (600 << 20); time.sleep(600)'"
    check(
        "over its memory limit" in shell(f"! {run} --memory 200MiB -- {greedy} 2>&1"),
        "its memory limit holds",
    )
    shell(f'{run} --detach --id {engine} --outputs saved -- sh -c "{SAVES}"')
    wait_for("a task runs", lambda: "ready" in shell(f"gridctl task logs {engine}"))
    shell(f"gridctl task cancel {engine}")
    wait_for("it saves at a cancel", lambda: gridctl(f"artifact describe {engine}/outputs/saved"))
    train(f"in-{engine}", f"--trainers 1 {there}")
    check(model_of(f"in-{engine}") == calm, "a training has the same model inside as outside")
    check("raftgrid@sha256:" in shell(f"gridctl job audit in-{engine}"), "its audit has the digest")


def start_worker_behind_proxy() -> None:
    Path("proxy.conf").write_text("Port 3128\nListen 198.51.100.1\n")
    shell("""
        ip netns add site; ip link add near type veth peer name far netns site
        ip addr add 198.51.100.1/24 dev near; ip link set near up
        ip -n site addr add 198.51.100.2/24 dev far
        ip -n site link set far up; ip -n site link set lo up
        # It has a route, but its gateway forwards nothing.
        ip -n site route add default via 198.51.100.3""")
    start("proxy", "tinyproxy -d -c proxy.conf")
    there = "ip netns exec site env HTTPS_PROXY=http://198.51.100.1:3128"
    start("site", f"{there} workerd --join join.json --dir site --node-id site")


def images(image: Path) -> None:
    start_cluster()
    start_registry(image)
    start_worker_behind_proxy()
    shell("gridctl kv put go 1")
    train("calm", "--trainers 1 --require node=site -- --wait go")
    calm = model_of("calm")
    print("ok   a worker trains behind a proxy, and its script reads a key")
    check_engine("podman", calm)
    shell(
        "gridctl task run --detach --id missing --require node=podman "
        "--image 127.0.0.1:5000/none:1 true"
    )
    wait_for(
        "a missing image is the reason for waiting",
        lambda: "is missing" in shell("gridctl task describe missing"),
    )
    check(gridctl("task describe missing")["status"] != "failed", "it uses up no retry")
    if has_all_capabilities():
        check_engine("apptainer", calm)
    else:
        print("skipped: Apptainer needs all capabilities of root, and this machine withholds some")


def has_all_capabilities() -> bool:
    last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
    return f"CapPrm:\t{(2 << last) - 1:016x}" in Path("/proc/self/status").read_text()


if __name__ == "__main__":
    in_box(["apptainer"], images)
