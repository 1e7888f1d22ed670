#!/bin/bash
# Runs a worker as a batch job of Slurm (docs/how-to/run-on-slurm.md).
# usage: sbatch [OPTION OF SBATCH]... worker.sh JOIN_FILE [FLAG OF WORKERD]...
#SBATCH --job-name=raftgrid-worker
#SBATCH --output=raftgrid-worker-%j.log
#SBATCH --open-mode=append
#SBATCH --requeue
#SBATCH --signal=B:USR1@90
set -u
[ $# -ge 1 ] || { echo 'usage: sbatch worker.sh JOIN_FILE [FLAG OF WORKERD]...' >&2; exit 2; }
join=$1
shift

# These are defaults: flags replace them.
export RAFTGRID_NODE_ID=slurm-${SLURM_CLUSTER_NAME:-cluster}-$SLURM_JOB_ID-${SLURM_RESTART_COUNT:-0}
export RAFTGRID_EXIT_WHEN_IDLE=${RAFTGRID_EXIT_WHEN_IDLE:-10m}
export RAFTGRID_HTTP_ADDR=off
# podman may move a container out of the batch job and its limits.
if command -v apptainer >/dev/null; then export RAFTGRID_ENGINE=${RAFTGRID_ENGINE:-apptainer}; fi

# sbatch passes on the variables of the login shell, and tasks would inherit them.
for name in $(compgen -e); do
  case $name in *TOKEN* | *SECRET* | *PASSWORD* | *_KEY | SSH_* | KRB5*) unset "$name" ;; esac
done

dir=$(mktemp -d -t raftgrid-worker.XXXXXX) || exit
trap 'chmod -R u+w "$dir"; rm -rf "$dir"' EXIT
# USR1 comes before the time limit. At a preemption, the worker gets its own SIGTERM. A second one
# would end it at once, so this script passes on no signal.
trap 'touch "$dir/notice"' USR1 TERM

workerd --join "$join" --dir "$dir/worker" --notice-file "$dir/notice" "$@" &
worker=$!
while kill -0 "$worker" 2>/dev/null; do wait "$worker"; done
wait "$worker"
