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

dir=$(mktemp -d -t raftgrid-worker.XXXXXX) || exit
trap 'chmod -R u+w "$dir"; rm -rf "$dir"' EXIT
# USR1 comes before the time limit, and on some clusters before a preemption. With TERM, the worker
# gets its own. A second one would end it at once, so this script passes on no signal.
is_warned=false
is_ended=false
trap 'is_warned=true; touch "$dir/notice"' USR1
trap 'is_ended=true; touch "$dir/notice"' TERM

workerd --join "$join" --dir "$dir/worker" --notice-file "$dir/notice" "$@" &
worker=$!
while kill -0 "$worker" 2>/dev/null; do wait "$worker"; done
wait "$worker"
status=$?
# Slurm doesn't queue a preempted job again if it ends by itself during its grace time.
while $is_warned && ! $is_ended; do sleep 1; done
exit "$status"
