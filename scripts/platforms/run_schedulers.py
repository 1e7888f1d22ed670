"""Installs the Helm chart. Trains one job across a plain worker, a Slurm job and a pod, while Slurm
preempts its worker and pods are deleted. The commands are those of the guides."""

from pathlib import Path
from typing import Any

from box import CHECKOUT, gridctl, in_box, model_of, shell, start, train
from kubernetes import IMAGE, PACKAGES, start_kubernetes
from slurm import start_slurm
from steps import check, wait_for

DEPLOY = CHECKOUT / "scripts/deploy"
CHART = f"raftgrid {DEPLOY}/helm/raftgrid --wait --timeout 10m"
SMALL = "--set replicas.resources.requests.cpu=100m"
SMALL += " --set workers.resources.limits.cpu=1,workers.resources.limits.memory=1Gi"
IN_POD = "kubectl exec raftgrid-1 -- gridctl --access /var/lib/raftgrid/data/admin.json"


def install_chart() -> None:
    shell(f"""
        umask 077
        pods=$(seq -s, -f raftgrid-%g.raftgrid.default.svc.cluster.local 3)
        gridctl cluster certs --nodes 1,2,3 --dir certs --hosts $pods
        mv certs/ca-key.pem .
        openssl rand -hex 32 >certs/secrets.key
        kubectl create secret generic raftgrid-replicas --from-file certs
        helm install {CHART} --set image={IMAGE} {SMALL}
        {IN_POD} user add me --role admin >me.json
        {IN_POD} node invite --uses 1000 --ttl 90d --out - >join.json
        kubectl create secret generic raftgrid-join --from-file join.json
        helm upgrade {CHART} --reuse-values --set workers.count=1 \
            --set 'workers.args={{--label=kind=pod}}'
        gridctl login me.json""")
    allowed = "kubectl get pdb raftgrid -o jsonpath={.status.disruptionsAllowed}"
    wait_for("the budget allows the disruption of one replica", lambda: shell(allowed) == "1")


def check_values() -> None:
    template = f"helm template {DEPLOY}/helm/raftgrid --set image=a --set"
    for value in (
        "worker.count=1",
        "replicas.count=2",
        "replicas.clientAddresses={a:1}",
        "workers.dataVolume.nfs=a",
    ):
        check(
            shell(f"{template} '{value}' >/dev/null 2>&1 || echo no").strip() == "no",
            f"the chart refuses {value}",
        )
    text = shell(
        f"{template} "
        "replicas.count=0,workers.autoscaled=true,workers.dataVolume.emptyDir.sizeLimit=9Gi"
    )
    check(
        "replicas:" not in text and "9Gi" in text,
        "the chart leaves the number of workers to an autoscaler",
    )
    check("{name: data, mountPath: /var/tmp," in text, "checkpoint folders are on the data volume")


def workers() -> dict[str, Any]:
    """Returns the healthy workers by their label `kind`."""
    return {
        node["labels"]["kind"]: node for node in gridctl("node ls") if node["status"] == "healthy"
    }


def schedulers(image: Path) -> None:
    start_slurm()
    start_kubernetes(image)
    check_values()
    install_chart()
    start("plain", "workerd --join join.json --dir plain --slots 1 --label kind=plain")
    shell(
        f"sbatch --cpus-per-task 1 --mem 1G {DEPLOY}/slurm/worker.sh join.json --label kind=slurm"
    )
    wait_for("a worker of each kind is healthy", lambda: len(workers()) == 3)
    offers = [
        (workers()[kind]["cpu_milli"], workers()[kind]["memory_bytes"]) for kind in ("slurm", "pod")
    ]
    check(offers == [(1000, 1 << 30)] * 2, f"the guests offer what they were given: {offers}")

    train("calm", "--trainers 1 --require kind=plain")
    calm = model_of("calm")
    train("across", "--trainers 3 --max-retries 0 -- --wait go")
    wait_for(
        "each worker trains",
        lambda: [node["active_tasks"] for node in workers().values()] == [1, 1, 1],
    )
    wait_for(
        "the job is in its middle", lambda: gridctl("job describe across")["rounds_committed"] == 30
    )
    first = {kind: node["node"] for kind, node in workers().items()}
    shell("srun --partition high --cpus-per-task 2 --mem 100 true")
    shell(f"kubectl delete pod {first['pod']} raftgrid-2")
    left = {first["slurm"], first["pod"]} & {node["node"] for node in gridctl("node ls")}
    check(not left, "the preempted worker and the deleted pod have returned their tasks and left")
    # Slurm would hold the job for two minutes.
    wait_for(
        "Slurm has queued its job again", lambda: shell("squeue -h -o %T").strip() == "PENDING"
    )
    shell("scontrol update jobid=1 starttime=now")
    wait_for(
        "new workers train",
        lambda: [node["active_tasks"] for node in workers().values()] == [1, 1, 1],
    )
    shell("gridctl kv put go 1")
    check(model_of("across") == calm, f"the model is that of the calm run: {calm}")
    shell("kubectl rollout status statefulset raftgrid --timeout 5m")
    wait_for("the deleted replica is back with its volume", lambda: shell("gridctl cluster doctor"))
    shell(f"helm upgrade {CHART} --reuse-values --set workers.stopGraceSeconds=20")


if __name__ == "__main__":
    in_box(PACKAGES, schedulers)
