#!/bin/bash
# Runs a command in its own namespaces and cgroups. All that it starts ends with it.
# usage: box.sh COMMAND...
set -eu
if [ "$1" = --inside ]; then
  shift
  hostname box
  ip link set lo up
  ip link add v0 type veth peer name v1
  ip addr add 192.0.2.1/24 dev v0
  ip link set v0 up
  ip link set v1 up
  for folder in /sys/fs/cgroup /run /dev/shm; do mount -t tmpfs tmpfs $folder; done
  for name in cpu cpuacct cpuset memory devices freezer blkio pids; do
    mount --mkdir -t cgroup -o $name cgroup /sys/fs/cgroup/$name
  done
  mount --mkdir -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
  mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified
  # kubelet writes these settings, which have no namespace. It gets plain files.
  for part in kernel vm fs; do mount --bind -o ro /proc/sys/$part /proc/sys/$part; done
  cover() {
    file=$(mktemp -p /run)
    echo "$2" >"$file"
    chmod 644 "$file"
    mount --bind "$file" "$1"
  }
  for key in kernel/panic kernel/panic_on_oops vm/overcommit_memory; do cover /proc/sys/$key 0; done
  cover /etc/hosts '127.0.0.1 localhost box'
  cover /etc/resolv.conf 'nameserver 192.0.2.1'
  for folder in /var/lib /var/log; do
    mkdir -p "$BOX_DIR$folder"
    mount --bind "$BOX_DIR$folder" $folder
  done
  mount --make-rshared /
  # This shell is process 1, and collects orphans.
  "$@"
  exit
fi

BOX_DIR=$(mktemp -d -t raftgrid-box.XXXXXX)
export BOX_DIR
chmod 755 "$BOX_DIR"
groups=()
clean() {
  rm -rf --one-file-system "$BOX_DIR"
  for _ in 1 2 3 4 5; do
    find "${groups[@]}" -depth -type d -delete 2>/dev/null && return
    sleep 1
  done
}
trap clean EXIT
while IFS=: read -r _ name path; do
  name=${name#name=}
  parent=/sys/fs/cgroup/${name:-unified}${path%/}
  mkdir "$parent/box-$$"
  groups+=("$parent/box-$$")
  if [ "$name" = cpuset ]; then
    for file in cpus mems; do cat "$parent/cpuset.$file" >"$parent/box-$$/cpuset.$file"; done
  fi
done </proc/self/cgroup
(
  for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
  exec timeout -s KILL 3600 \
    unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
    bash "$0" --inside "$@"
)
