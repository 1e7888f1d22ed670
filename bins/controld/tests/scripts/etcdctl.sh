#!/bin/sh
# Runs etcdctl against the endpoints in ETCDCTL_ENDPOINTS. The output must be the same for etcd and
# for raftgrid, except for ids and addresses.
export ETCDCTL_API=3 ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s
# The client's own log lines have times in them.
step() { printf '== %s\n' "$*"; etcdctl "$@" 2>&1 | grep -v '^{"level":'; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkfifo "$work/output"
# Runs a command that doesn't end by itself, and stops it when it has printed the line $1. The
# timeout only ends a test that hangs.
until_line() {
  last=$1
  shift
  timeout --foreground 60 etcdctl "$@" >"$work/output" 2>&1 &
  while IFS= read -r line; do
    printf '%s\n' "$line"
    if [ "$line" = "$last" ]; then kill "$!"; fi
  done <"$work/output"
  wait
} 2>/dev/null

step put fruit/apple red
step put fruit/banana yellow
step put fruit/apple green
step put vegetable/leek white
step get fruit/apple
step get fruit/apple --print-value-only
step get fruit/ --prefix
step get fruit/ --prefix --keys-only
step get fruit/ --prefix --limit 1
step get fruit/ --prefix --order DESCEND --sort-by KEY
step get '' --from-key --sort-by MODIFY --order DESCEND --keys-only
step get fruit/apple vegetable/leek
step get nothing
step get fruit/apple --rev 2
step get fruit/ --prefix --rev 3
step get fruit/apple --rev 99
step put --prev-kv fruit/apple brown
step put --ignore-value fruit/apple
step put --ignore-value nothing
step put --ignore-lease nothing x
step put '' x
step put dash -- -1

step txn <<'END'
value("fruit/apple") = "brown"

put fruit/apple rotten
get fruit/apple

put never x

END
step txn <<'END'
value("fruit/apple") = "brown"

put never x

get fruit/apple
get nothing
del vegetable/leek

END
step txn <<'END'
version("fruit/apple") > "2"
mod("fruit/apple") > "1"
create("nothing") = "0"

get fruit/apple


END
step txn <<'END'

put twice 1
put twice 2


END

step del fruit/banana --prev-kv
step del nothing
step del dash fruit/zebra
step del '' --from-key
step get '' --from-key

step put old 1
step put old 2
step put old 3
step compact 10
step compact 10
step compact 99999
step get old --rev 5
step get old

step lease revoke 1234
step lease timetolive 1234
step put leased x --lease 1234
step watch old --rev 3 --progress-notify=false
step get old -w fields | grep -v -e MemberID -e ClusterID -e RaftTerm
step get old -w json | sed 's/"header":{[^}]*}/"header":{}/'

# All changes since a revision, with the versions before.
from=$(etcdctl get old -w json | sed 's/.*"revision":\([0-9]*\).*/\1/')
for value in 4 5 6; do etcdctl put old "$value" >/dev/null; done
etcdctl del old >/dev/null
etcdctl put old/end last >/dev/null
echo "== watch"
until_line last watch old --prefix --prev-kv --rev "$((from + 1))"

# Before locks and elections, which may leave leases behind.
step lease grant 3600 >"$work/granted"
lease=$(sed -n 's/^lease \([0-9a-f]*\) granted.*/\1/p' "$work/granted")
{
  cat "$work/granted"
  step put leased x --lease "$lease"
  step lease timetolive "$lease" --keys
  step lease keep-alive --once "$lease"
  until_line "lease $lease keepalived with TTL(3600)" lease keep-alive "$lease"
  step lease list
  step lease revoke "$lease"
  step get leased
  step lease timetolive "$lease"
  step lease keep-alive --once "$lease"
  step lease list
} | sed "s/$lease/ID/; s/remaining([1-9][0-9]*s)/remaining(T)/"

echo "== lock"
etcdctl lock mutex -- \
  sh -c 'echo "the lock is $(etcdctl get mutex/ --prefix --keys-only | grep -c mutex/)"' 2>&1
step get mutex --prefix
echo "== elect"
until_line one elect post one | sed 's/post\/.*/post\/ID/'
step get post --prefix

step member list |
  sed -E 's/^[0-9a-f]+, ([a-z]+), [^,]+,/ID, \1, NAME,/; s/127.0.0.1:[0-9]+/ADDRESS/g'
step endpoint status |
  sed -E 's/^[^,]+, [0-9a-f]+, 3[0-9.]+, [0-9.]+ .?B,/ENDPOINT, ID, VERSION, SIZE,/' |
  sed -E 's/[1-9][0-9]*/N/g'
step endpoint status -w fields | grep -e '^==' -e '"Revision"'
(cd "$work" && step snapshot save snapshot && test -s snapshot && echo 'the snapshot has bytes')
step alarm list
step endpoint health | sed 's/^[^ ]* is/ENDPOINT is/; s/took = .*/took = T/'
