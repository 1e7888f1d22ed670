#!/bin/bash
# Runs as root in the machine of run_systemd.py.
set -eu
show_logs() {
  journalctl --no-pager -n 15 -u controld -u workerd
  tail /{root,home/*}/.local/share/raftgrid/*log
}
trap 'show_logs; sleep 1' ERR
ok() { echo "ok   $1"; }

# The kernel is slow, so the timeouts are long.
printf 'node_id = 1\nbootstrap = true\ndata_dir = "/var/lib/raftgrid"\npreset = "wan"\n' \
  >/etc/raftgrid/controld.toml
printf 'dir = "/var/lib/raftgrid-worker"\npreset = "wan"\njoin = "/etc/raftgrid/join.json"\n' \
  >/etc/raftgrid/workerd.toml
mkdir /etc/systemd/system/workerd.service.d
printf '[Service]\nMemoryMax=1G\n' >/etc/systemd/system/workerd.service.d/share.conf
systemctl daemon-reload
systemctl start controld
export HOME=/root
gridctl --timeout 2m login /var/lib/raftgrid/admin.json
gridctl --timeout 2m node invite --out /etc/raftgrid/join.json
systemctl start workerd
ok 'both units have started'

[ "$(gridctl task run id -un)" = raftgrid-worker ]
ok 'a task has its own user'
gridctl -o json node ls | grep -q '"memory_bytes": 1073741824'
ok 'the worker offers the memory of its unit'
gridctl task run --memory 100MiB cat /proc/self/cgroup | grep -q 'workerd.service/.'
gridctl task run --memory 100MiB -- python3 -c 'b"x" * (300 << 20)' 2>&1 |
  grep -q 'over its memory limit'
ok 'a cgroup limits its memory'

gridctl task run --detach --id saves --outputs saved -- \
  sh -c "sh -c 'trap \"sleep 2; touch saved; exit\" TERM; echo ready; sleep 600 & wait'; true"
until gridctl task logs saves 2>/dev/null | grep -q ready; do sleep 1; done
systemctl stop workerd
gridctl artifact describe saves/outputs/saved >/dev/null
ok 'at a stop of the unit, a script behind a shell saves its work'
systemctl stop controld

# `systemd.run` starts no logind by itself.
systemctl start dbus systemd-logind
gridctl logout
export NCCL_DEBUG='a "b" $c' HF_TOKEN=private
line=$(gridctl up --service --preset wan --address 127.0.0.1 --python python3 |
  grep '^gridctl join')
useradd --create-home anna
loginctl enable-linger anna
systemctl start "user@$(id -u anna)"
as_anna() { runuser -u anna -- env HOME=/home/anna "XDG_RUNTIME_DIR=/run/user/$(id -u anna)" "$@"; }
# shellcheck disable=SC2086
as_anna $line --service --name anna --ports 1025,1026,1027 --python python3
systemctl is-enabled raftgrid raftgrid-replica
as_anna systemctl --user is-enabled raftgrid
ok 'root and a user have a service that starts at boot'
inherited=$(gridctl task run --require node!=anna -- sh -c 'echo "$NCCL_DEBUG$HF_TOKEN"')
[ "$inherited" = "$NCCL_DEBUG" ]
[ "$(gridctl task run --require node=anna -- sh -c 'ulimit -n')" -gt 1024 ]
ok 'a service keeps the variables that tasks inherit, and may open many files'
for home in /root /home/anna; do
  gridctl task run --max-retries 0 --require "node$([ $home = /root ] && echo !)=anna" -- \
    sh -c "! cat $home/.local/share/raftgrid/secrets.key"
done
ok 'its tasks do not read its keys'
systemctl kill --signal KILL raftgrid raftgrid-replica
as_anna systemctl --user kill --signal KILL raftgrid
[ "$(gridctl --timeout 5m task run --max-retries 3 --require node=anna id -un)" = anna ]
ok 'both come back after a crash'
as_anna gridctl down
gridctl down
[ -z "$(find /etc/systemd/system -name 'raftgrid*.service')" ]
[ -z "$(pidof controld workerd)" ]
ok 'down ends them, and removes the unit'
echo 'all units work'
sleep 1
