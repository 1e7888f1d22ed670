"""Kubernetes with one node, DNS and three volumes in the box."""

import json
import os
from pathlib import Path

from box import ADDRESS, shell, start
from steps import wait_for

PACKAGES = [
    *(f"kubernetes-{it}=1.34.3" for it in ("server", "node", "client")),
    "kubernetes-helm",
    "etcd",
    "coredns",
]
IMAGE = "localhost/raftgrid:box"
NETWORK = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "isGateway": True,
            "ipam": {
                "type": "host-local",
                "subnet": "198.51.100.0/24",
                "routes": [{"dst": "0.0.0.0/0"}],
            },
        }
    ],
}
CONTAINERD = """
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/run/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:box"
restrict_oom_score_adj = true
cni = { bin_dir = "/usr/lib/cni", conf_dir = "/run/cni-networks" }
"""
KUBELET = f"""
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failCgroupV1: false
featureGates: {{KubeletInUserNamespace: true}}
clusterDNS: [{ADDRESS}]
clusterDomain: cluster.local
resolvConf: ""
imageGCHighThresholdPercent: 100
evictionHard: {{nodefs.available: "0%", imagefs.available: "0%"}}
makeIPTablesUtilChains: false
authentication: {{anonymous: {{enabled: true}}, webhook: {{enabled: false}}}}
authorization: {{mode: AlwaysAllow}}
"""
# This CoreDNS is too old to ask Kubernetes itself. It reads a file with the addresses of the pods.
COREFILE = ". {\n hosts /run/pods {\n ttl 1\n reload 1s\n }\n}\n"
VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {{name: disk-{number}}}
spec:
  capacity: {{storage: 100Gi}}
  accessModes: [ReadWriteOnce]
  local: {{path: {folder}}}
  nodeAffinity:
    required:
      nodeSelectorTerms: [matchExpressions: [{{key: kubernetes.io/os, operator: Exists}}]]
"""


def start_kubernetes(image: Path) -> None:
    """Imports the OCI archive `image` as IMAGE."""
    config = str(Path("kubeconfig").resolve())
    os.environ["KUBECONFIG"] = config
    token = os.urandom(16).hex()
    Path("/run/cni-networks").mkdir()
    Path("/run/cni-networks/pods.conflist").write_text(json.dumps(NETWORK))
    files = {
        "containerd.toml": CONTAINERD,
        "kubelet.yaml": KUBELET,
        "tokens": f"{token},admin,1,system:masters\n",
    }
    for name, text in files.items():
        Path(name).write_text(text)
    shell(f"""
        openssl genrsa -out accounts.key 2048
        kubectl config set-cluster box --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials admin --token {token}
        kubectl config set-context box --cluster box --user admin
        kubectl config use-context box""")
    start("containerd", "containerd -c containerd.toml")
    start("etcd", "etcd --data-dir etcd --unsafe-no-fsync")
    start(
        "apiserver",
        "kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir api "
        f"--advertise-address {ADDRESS} --token-auth-file tokens "
        "--service-cluster-ip-range 203.0.113.0/24 --service-account-issuer https://box "
        "--service-account-key-file accounts.key --service-account-signing-key-file accounts.key "
        "--kubelet-preferred-address-types InternalIP",
    )
    _import(image)
    wait_for("Kubernetes answers", lambda: shell("kubectl get --raw /readyz"))
    alone = f"--kubeconfig {config} --leader-elect=false"
    start(
        "manager",
        f"kube-controller-manager {alone} --service-account-private-key-file accounts.key",
    )
    start("scheduler", f"kube-scheduler {alone}")
    start("kubelet", f"kubelet --kubeconfig {config} --config kubelet.yaml --node-ip {ADDRESS}")
    wait_for(
        "its node is ready",
        lambda: " Ready " in shell("kubectl get serviceaccount default; kubectl get node"),
    )
    for number in (1, 2, 3):
        folder = Path(f"disk-{number}").resolve()
        folder.mkdir()
        shell(f"kubectl apply -f - <<'END'{VOLUME.format(number=number, folder=folder)}END")
    _serve_names()


def _import(image: Path) -> None:
    """The image also serves as that of the pods' sandboxes."""
    shell(f"""
        mkdir image; tar -C image -xf {image}
        name=$(umoci list --layout image)
        umoci tag --image image:$name {IMAGE}
        umoci config --image image:$name --tag localhost/pause:box \
            --config.cmd sleep --config.cmd infinity""")
    wait_for(
        "containerd has the image",
        lambda: shell("tar -C image -c . | ctr -n k8s.io images import -"),
    )


def _serve_names() -> None:
    """Gives the endpoints of services the names that the DNS of a cluster gives them."""
    name = (
        r'{{$service := index .metadata.labels "kubernetes.io/service-name"}}'
        "{{range .endpoints}}{{if .hostname}}"
        r'{{index .addresses 0}} {{.hostname}}.{{$service}}.default.svc.cluster.local{{"\n"}}'
        "{{end}}{{end}}"
    )
    Path("names").write_text("{{range .items}}" + name + "{{end}}")
    Path("Corefile").write_text(COREFILE)
    write = (
        "kubectl get endpointslices -o go-template-file=names >/run/new && mv /run/new /run/pods"
    )
    start("names", f"sh -c 'while sleep 2; do {write}; done'")
    start("coredns", "coredns -conf Corefile")
