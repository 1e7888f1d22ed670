# Runs workers on machines that SkyPilot rents (docs/how-to/run-on-skypilot.md).
name: raftgrid-worker
num_nodes: 1

resources:
  cpus: 4+
  job_recovery:
    # workerd ends with this status after a notice, and the job then needs another machine.
    recover_on_exit_codes: [75]

file_mounts:
  ~/raftgrid/join.json: ./join.json
  ~/raftgrid/wheels: ./wheels

envs:
  RAFTGRID_PRESET: wan
  RAFTGRID_EXIT_WHEN_IDLE: 10m

setup: |
  set -e
  chmod 600 ~/raftgrid/join.json
  python3 -m venv ~/raftgrid/venv
  ~/raftgrid/venv/bin/pip install --quiet ~/raftgrid/wheels/*.whl

run: |
  export PATH=~/raftgrid/venv/bin:$PATH
  cloud=$(python -c 'import json, os; print(json.loads(os.environ["SKYPILOT_CLUSTER_INFO"])["cloud"].lower())')
  exec workerd --join ~/raftgrid/join.json --dir ~/raftgrid/worker --cloud-provider "$cloud"
