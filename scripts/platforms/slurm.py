"""Slurm with one node in the box. Jobs of the partition `high` preempt the others."""

import os
from pathlib import Path

from box import shell, start
from steps import wait_for

SETTINGS = """
ClusterName=box
SlurmctldHost=box(127.0.0.1)
SlurmUser=root
StateSaveLocation={folder}
SlurmdSpoolDir={folder}/spool
MailProg=/bin/true
ProctrackType=proctrack/cgroup
TaskPlugin=task/cgroup
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
NodeName=box NodeAddr=127.0.0.1 CPUs=2 RealMemory=4096
PartitionName=low Nodes=box Default=YES PriorityTier=1
PartitionName=high Nodes=box PriorityTier=2 PreemptMode=OFF
"""


def start_slurm() -> None:
    folder = Path("slurm").resolve()
    (folder / "spool").mkdir(parents=True)
    (folder / "slurm.conf").write_text(SETTINGS.format(folder=folder))
    (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\nConstrainRAMSpace=yes\n")
    os.environ["SLURM_CONF"] = str(folder / "slurm.conf")
    shell("mkdir /run/munge; mungekey -c -k /run/munge/key")
    start(
        "munge", "munged --foreground --force --key-file /run/munge/key --seed-file /run/munge/seed"
    )
    wait_for("munge answers", lambda: shell("munge -n"))
    start("slurmctld", "slurmctld -D")
    start("slurmd", "slurmd -D")
    wait_for("Slurm has an idle node", lambda: shell("sinfo -h -o %T").strip() == "idle")
