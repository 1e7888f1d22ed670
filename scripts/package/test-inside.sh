#!/bin/sh
# The steps of test.sh that run in a clean system. /test has the packages and a training script.
set -eu

fail() { echo "$1" >&2; exit 1; }

train() {
  gridctl train /test/script/fedavg_uneven.py --name fedavg \
    --shards 4 --trainers 1 --rounds 3 --watch
  gridctl job audit fedavg
  gridctl artifact get fedavg/model@latest model.safetensors
  test -s model.safetensors
}

# Prints a setting of an installed unit.
setting() { sed -n "s/^$2=//p" "/lib/systemd/system/$1.service"; }

# Runs a command line of a unit as its user. systemd itself doesn't run in a chroot.
run_unit() {
  user=$(setting "$1" User)
  install -d -o "$user" -g "$user" -m "$(setting "$1" StateDirectoryMode)" \
    "/var/lib/$(setting "$1" StateDirectory)"
  # shellcheck disable=SC2046
  setpriv --reuid="$user" --regid="$user" --init-groups --reset-env $(setting "$1" "$2")
}

case $1 in
install)
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends \
    /test/*.deb systemd >/dev/null
  ;;
debs)
  # It only warns about unknown settings.
  warnings=$(systemd-analyze verify controld.service workerd.service 2>&1) || fail "$warnings"
  [ -z "$warnings" ] || fail "$warnings"
  for unit in controld workerd; do
    [ "$(systemctl is-enabled $unit)" = disabled ] || fail "the installation enabled $unit"
  done
  if run_unit controld ExecStartPre; then fail 'a replica without settings passes the check'; fi

  python3 -m venv /opt/raftgrid
  /opt/raftgrid/bin/pip install --quiet --no-index --find-links /test/wheels \
    /usr/share/raftgrid/*.whl
  cd /root
  gridctl cluster certs --nodes 1 --cluster-name test --dir certs
  install -o raftgrid -m 600 certs/ca.pem certs/node-1.pem certs/node-1-key.pem /etc/raftgrid
  cat >>/etc/raftgrid/controld.toml <<END
node_id = 1
bootstrap = true
preset = "local"
cluster_name = "test"
client_tls = true
tls.cert = "/etc/raftgrid/node-1.pem"
tls.key = "/etc/raftgrid/node-1-key.pem"
tls.ca = "/etc/raftgrid/ca.pem"
END
  run_unit controld ExecStartPre
  run_unit controld ExecStart &
  timeout 120 sh -c 'until [ -f /var/lib/raftgrid/admin.json ]; do sleep 1; done'
  gridctl node invite --out /etc/raftgrid/join.json --access /var/lib/raftgrid/admin.json
  gridctl user add anna --role submitter --group vision --out anna.json \
    --access /var/lib/raftgrid/admin.json
  cat >>/etc/raftgrid/workerd.toml <<END
python = "/opt/raftgrid/bin/python"
preset = "local"
join = "/etc/raftgrid/join.json"
END
  run_unit workerd ExecStartPre
  run_unit workerd ExecStart &
  if gridctl job ls --endpoints 127.0.0.1:40051 --timeout 2s 2>/dev/null; then
    fail 'a client without TLS is served'
  fi
  export RAFTGRID_ACCESS=/root/anna.json
  train
  if setpriv --reuid=raftgrid-worker --regid=raftgrid-worker --init-groups \
    ls /var/lib/raftgrid 2>/dev/null; then
    fail "tasks can read the replica's data"
  fi

  [ -f /var/lib/raftgrid-worker/identity.json ] || fail 'the worker has not joined'
  if setpriv --reuid=raftgrid-worker --regid=raftgrid-worker --init-groups \
    cat /var/lib/raftgrid-worker/identity.json 2>/dev/null; then
    fail "tasks can read the worker's token"
  fi

  rm /etc/raftgrid/*.pem /etc/raftgrid/join.json
  dpkg --purge raftgrid-controld raftgrid-workerd raftgrid-gridctl >/dev/null
  [ ! -e /etc/raftgrid ] || fail 'the purge left /etc/raftgrid'
  [ -f /var/lib/raftgrid/identity ] || fail "the purge deleted the replica's data"
  ;;
wheel)
  useradd --create-home user
  setpriv --reuid=user --regid=user --init-groups --reset-env sh -euc '
    cd
    started=$(date +%s)
    python3 -m venv venv
    . venv/bin/activate
    pip install --quiet --no-index --find-links /test/wheels /test/*.whl
    sh /test/test-inside.sh dev
    echo "$(($(date +%s) - started)) s from a new environment to the first model"
    pip install --quiet --no-index --find-links /test/wheels "$(echo /test/*.whl)[demo]"
    # Its exit code also depends on times.
    gridctl demo | tee demo.log
    grep -q "^ok   the final model is equal" demo.log'
  ;;
image)
  eval "$2 sh /test/test-inside.sh dev"
  ;;
dev)
  [ "$(id -u)" != 0 ] || fail 'it runs as root'
  gridctl dev up --detach --workers 1
  train
  gridctl dev down
  ;;
*) fail "unknown step $1" ;;
esac
